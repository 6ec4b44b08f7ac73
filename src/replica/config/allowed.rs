//! Which characters a setting may have if it creates a service or its data.
//!
//! Comments, variables, templates and stray quotes have too many spellings to list, but nearly all of them need a character that no
//! name has. Each function returns the first character that breaks its rule.

/// The rule of [`stray_in_name`], for errors.
pub(super) const NAME_RULE: &str =
    "letters and digits, with single separators (- _ . / : @) between them";

/// Persian and Indic scripts put the two invisible joiners inside words.
const SEPARATORS: &str = "-_./:@\u{200c}\u{200d}";

/// Further characters of ordinary directories and URLs, as in `Program Files (x86)`, `O'Brien` and `[::1]`. Some keyboards type other apostrophes,
/// dashes and spaces.
const PATH_SYMBOLS: &str = "~'&()[]!?+’–—\u{3000}";

/// A letter or digit of any script, or a combining mark.
fn is_letter(c: char) -> bool {
    c.is_alphanumeric() || (unicode_ident::is_xid_continue(c) && !SEPARATORS.contains(c))
}

/// Whether a `#` before this text is no comment. systemd turns `"orders" #live` into `orders#live`.
fn may_follow_hash(rest: &str) -> bool {
    rest.chars()
        .next()
        .is_none_or(|c| c.is_ascii_digit() || SEPARATORS.contains(c) || c == '\\')
}

/// A name consists of words with one separator between them, because a shell turns `orders-$STAGE` into `orders-` if the variable is
/// not set. A word may also have `#` and `+`, as in `team#1` and `c++`.
pub(super) fn stray_in_name(name: &str) -> Option<char> {
    let mut is_in_word = false;
    for (at, c) in name.char_indices() {
        is_in_word = match is_in_word {
            false if c.is_alphanumeric() => true,
            true if SEPARATORS.contains(c) => false,
            true if is_letter(c) || c == '+' => true,
            true if c == '#' && may_follow_hash(&name[at + 1..]) => true,
            _ => return Some(c),
        };
    }
    name.chars().next_back().filter(|_| !is_in_word)
}

/// The looser rule for paths, addresses and ids, parts of which the operator cannot choose.
pub(super) fn stray_in_path(path: &str) -> Option<char> {
    let is_allowed = |&(at, c): &(usize, char)| {
        let (before, rest) = (&path[..at], &path[at + c.len_utf8()..]);
        match c {
            ' ' if before.ends_with('/') => false,
            ' ' => rest.starts_with(|c| is_letter(c) || "-–—_&+([".contains(c)),
            '#' => !before.is_empty() && may_follow_hash(rest),
            // `stage=prod/orders`, unlike a second assignment on the same line.
            '=' => {
                (rest.contains('/') || before.ends_with(char::is_lowercase)) && !path.contains(' ')
            }
            '\\' => cfg!(windows),
            // Percent-encoding, unlike systemd's `%i` and `%NAME%` on Windows.
            '%' => rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2,
            // The remains of `orders-$STAGE`, or of a list.
            '-' | ',' => !rest.is_empty() && !rest.starts_with(['/', '.']),
            _ => is_letter(c) || SEPARATORS.contains(c) || PATH_SYMBOLS.contains(c),
        }
    };
    let stray = path.char_indices().find(|it| !is_allowed(it));
    stray.map(|(_, c)| c)
}
