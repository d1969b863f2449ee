// Shows the white space at the ends of names and values, which is part of them but cannot be seen.

import { h } from './dom.js';

/** @type {Record<string, [string, string]>} */
const BLANKS = { ' ': ['␣', 'a space'], '\t': ['⇥', 'a tab'], '\n': ['↵', 'a line break'], '\r': ['↵', 'a line break'] };
const SIGNS_MAX = 8;
const ROWS_MAX = 20;

/** @param {string} character */
const blank = character => BLANKS[character] ?? ['␣', 'white space'];

/**
 * Returns the white space at the start of a text, the text between, and the white space at its end.
 * @param {string} text
 */
function split(text) {
	const rest = text.trimStart();
	const middle = rest.trimEnd();
	return [text.slice(0, text.length - rest.length), middle, rest.slice(middle.length)];
}

/**
 * Returns a text with signs for the white space at its ends. The signs are not selected or copied with it.
 * @param {string} text
 */
export const withBlanks = text => split(text).map((part, at) => (at === 1 || !part ? part
	: h('span', { class: 'blank', 'data-signs': [...part.replaceAll('\r\n', '\n').slice(0, SIGNS_MAX)].map(one => blank(one)[0]).join('') }, part)));

/**
 * Makes text areas grow with their lines. Returns a note that says which of the fields has white space at an end.
 * @param {Record<string, HTMLInputElement | HTMLTextAreaElement>} fields By their names in a sentence.
 */
export function blankNote(fields) {
	const note = h('small', { class: 'blanks', role: 'status' });
	function draw() {
		note.textContent = Object.entries(fields).flatMap(([name, field]) => {
			if (field instanceof HTMLTextAreaElement) field.rows = Math.max(field.rows, field.value.split('\n', ROWS_MAX).length);
			const [start, , end] = split(field.value);
			const ends = [start && `begins with ${blank(start[0])[1]}`, end && `ends with ${blank(end.slice(-1))[1]}`].filter(Boolean);
			return ends.length ? `The ${name} ${ends.join(' and ')}.` : [];
		}).join(' ');
	}
	for (const field of Object.values(fields)) field.addEventListener('input', draw);
	draw();
	return note;
}
