// Converts the values of Consul's keys between bytes, base64 and text.

/** @param {string} base64 */
export const bytesOf = base64 => Uint8Array.from(atob(base64), character => character.charCodeAt(0));

/**
 * Returns the UTF-8 of a text in base64.
 * @param {string} text
 */
export const encode = text => btoa(Array.from(new TextEncoder().encode(text), byte => String.fromCharCode(byte)).join(''));

/**
 * Returns a value's size in bytes, and its text unless it is binary.
 * @param {string} base64
 * @returns {[number, string | null]}
 */
export function decode(base64) {
	const bytes = bytesOf(base64);
	try {
		const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
		return [bytes.length, /[^\P{Cc}\t\r\n]/u.test(text) ? null : text];
	} catch {
		return [bytes.length, null];
	}
}

/**
 * Whether a field can keep the line endings of a text through an edit: all are LF, or all are CRLF.
 * @param {string} text
 */
export const hasUniformLines = text => !text.includes('\r') || !/[\r\n]/.test(text.replaceAll('\r\n', ''));
