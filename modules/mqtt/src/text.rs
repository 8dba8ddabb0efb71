//! Decodes the text files that people edit: the configuration, passwords and ACLs.

/// The text of a file in UTF-8 or UTF-16.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        char::decode_utf16(rest.as_chunks().0.iter().copied().map(unit)).map(Result::ok).collect()
    };
    let text: String = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    }?;
    (!text.contains('\0')).then_some(text)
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
            assert_eq!(lines(&decode(&bytes).unwrap()).collect::<Vec<_>>(), [(2, "listener 1883")]);
        }
        assert_eq!(decode(b"a\0b\0"), None);
    }
}
