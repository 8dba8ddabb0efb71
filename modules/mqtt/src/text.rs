//! Decodes the text files that people edit: the configuration, passwords and ACLs.

/// Stands for bytes that are no text. No setting can have this character, while U+FFFD may be meant.
pub const INVALID: char = '\0';

/// The text of a file in UTF-8 or UTF-16, with [`INVALID`] for invalid bytes. Only comments may have those, so a parser
/// must [`check`] all else.
pub fn decode(bytes: &[u8]) -> String {
    let (text, is_malformed) = sampan_files::decode(bytes);
    if is_malformed { text.replace(char::REPLACEMENT_CHARACTER, "\0") } else { text.into_owned() }
}

/// Refuses a part of a line that had invalid bytes. The error does not quote it, since it may be a password.
pub fn check(part: &str) -> Result<(), String> {
    if part.contains(INVALID) {
        return Err("the line has an invalid byte outside of a comment: save the file as UTF-8".to_owned());
    }
    Ok(())
}

/// The lines that are neither empty nor comments, trimmed, with their numbers.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The first word of a line, and the rest.
pub fn first_word(line: &str) -> (&str, &str) {
    line.split_once([' ', '\t']).map_or((line, ""), |(word, rest)| (word, rest.trim_start()))
}

/// Turns the name of an error, such as `ConnectionReset`, into words. Any other text stays as it is.
pub fn in_words(error: &str) -> String {
    if !error.chars().all(|letter| letter.is_ascii_alphabetic()) {
        return error.to_owned();
    }
    let spaced = error.chars().flat_map(|letter| {
        letter.is_ascii_uppercase().then_some(' ').into_iter().chain([letter.to_ascii_lowercase()])
    });
    spaced.skip_while(|letter| *letter == ' ').collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_error_becomes_words() {
        assert_eq!(in_words("ConnectionReset"), "connection reset");
        assert_eq!(in_words("TLS has failed"), "TLS has failed");
    }

    #[test]
    fn files_from_windows_give_the_same_lines() {
        let text = "\u{feff}# note\r\nlistener 1883 \r\n";
        let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes().to_vec(), wide] {
            assert_eq!(lines(&decode(&bytes)).collect::<Vec<_>>(), [(2, "listener 1883")]);
        }
    }

    #[test]
    fn invalid_bytes_are_refused_but_a_replacement_character_is_not() {
        for bytes in [&b"a\0b\0"[..], b"Z\xe4hler", b"\xff\xfe\0\xd8", b"\xff\xfe1\x002"] {
            assert!(check(&decode(bytes)).is_err(), "{bytes:?}");
        }
        assert_eq!(check(&decode("\u{fffd}".as_bytes())), Ok(()));
    }
}
