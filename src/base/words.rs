//! Declares an enum together with the word that each of its variants has on the wire, in logs or in reports.

/// Defines an enum, its constant `ALL`, a method that returns a variant's word and, optionally, the inverse of that.
macro_rules! words {
    (
        $(#[$meta:meta])* $vis:vis enum $name:ident { $($(#[$doc:meta])* $variant:ident = $word:expr,)* }
        $(#[$to_doc:meta])* $to_vis:vis fn $to:ident;
        $(fn $from:ident;)?
    ) => {
        $(#[$meta])* $vis enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            /// All variants, in the order of their declaration.
            #[allow(dead_code)]
            $to_vis const ALL: [$name; [$($word),*].len()] = [$($name::$variant),*];

            $(#[$to_doc])* $to_vis const fn $to(self) -> &'static str {
                match self { $($name::$variant => $word,)* }
            }

            $(/// Returns the variant that has this word.
            $to_vis fn $from(word: &str) -> Option<$name> {
                $name::ALL.into_iter().find(|variant| variant.$to() == word)
            })?
        }
    };
}

pub(crate) use words;
