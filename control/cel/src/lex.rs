//! Splits expressions into tokens.

use std::iter::Peekable;
use std::str::CharIndices;

use super::syntax_error::SyntaxError;

/// A token.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    /// Without its sign, which the parser adds.
    Int(u64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
    Name(String),
    Symbol(&'static str),
    End,
}

/// Longer symbols come before their prefixes.
const SYMBOLS: [&str; 26] = [
    "&&", "||", "==", "!=", "<=", ">=", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",", "(", ")",
    "[", "]", "{", "}", "=", ";",
];

/// Splits an expression into tokens, each with its offset.
pub(super) fn lex(text: &str) -> Result<Vec<(usize, Token)>, (usize, SyntaxError)> {
    let mut tokens = Vec::new();
    let mut rest = text.char_indices().peekable();
    while let Some((at, c)) = rest.peek().copied() {
        if c.is_whitespace() {
            rest.next();
            continue;
        }
        let here = text.get(at..).unwrap_or_default();
        if here.starts_with("//") {
            while rest.next_if(|(_, c)| *c != '\n').is_some() {}
            continue;
        }
        let token = match c {
            '"' | '\'' => string(&mut rest, here, false, false),
            'r' | 'R' | 'b' | 'B' if is_prefix(here) => prefixed(&mut rest, here),
            c if c.is_ascii_alphabetic() || c == '_' => {
                let mut name = String::new();
                while let Some((_, c)) = rest.next_if(|(_, c)| c.is_ascii_alphanumeric() || *c == '_') {
                    name.push(c);
                }
                Ok(Token::Name(name))
            }
            c if c.is_ascii_digit()
                || (c == '.' && here.chars().nth(1).is_some_and(|c| c.is_ascii_digit())) =>
            {
                number(&mut rest)
            }
            _ => match SYMBOLS.into_iter().find(|symbol| here.starts_with(symbol)) {
                Some(symbol) => {
                    rest.nth(symbol.len() - 1);
                    Ok(Token::Symbol(symbol))
                }
                None => Err(SyntaxError::UnexpectedCharacter(c)),
            },
        };
        tokens.push((at, token.map_err(|why| (at, why))?));
    }
    tokens.push((text.len(), Token::End));
    Ok(tokens)
}

type Cursor<'t> = Peekable<CharIndices<'t>>;

/// Whether the input begins with the prefix of a raw string or bytes literal.
fn is_prefix(here: &str) -> bool {
    let letters: String = here.chars().take_while(char::is_ascii_alphabetic).collect();
    let quote = here.chars().nth(letters.len());
    matches!(letters.to_ascii_lowercase().as_str(), "r" | "b" | "rb" | "br")
        && matches!(quote, Some('"' | '\''))
}

fn prefixed(rest: &mut Cursor<'_>, here: &str) -> Result<Token, SyntaxError> {
    let (mut raw, mut bytes, mut skipped) = (false, false, 0);
    while let Some((_, letter)) = rest.next_if(|(_, c)| c.is_ascii_alphabetic()) {
        raw |= letter.eq_ignore_ascii_case(&'r');
        bytes |= letter.eq_ignore_ascii_case(&'b');
        skipped += 1;
    }
    string(rest, here.get(skipped..).unwrap_or_default(), raw, bytes)
}

/// Reads a quoted or triple-quoted literal of a string, or of bytes.
fn string(rest: &mut Cursor<'_>, here: &str, raw: bool, is_bytes: bool) -> Result<Token, SyntaxError> {
    let Some((_, quote)) = rest.next() else { return Err(SyntaxError::ExpectedString) };
    let triple = here.starts_with(&quote.to_string().repeat(3));
    if triple {
        rest.next();
        rest.next();
    }
    let mut bytes = Vec::new();
    loop {
        let character = match rest.next() {
            None => return Err(SyntaxError::UnterminatedString),
            Some((_, '\n')) if !triple => return Err(SyntaxError::NewlineInString),
            Some((_, c)) if c == quote && !triple => break,
            Some((_, c)) if c == quote && rest.clone().take(2).map(|(_, c)| c).eq([quote; 2]) => {
                rest.nth(1);
                break;
            }
            Some((_, '\\')) if !raw => {
                let is_code_point = rest.peek().is_some_and(|(_, c)| matches!(c, 'u' | 'U'));
                let character = escaped(rest)?;
                if is_bytes
                    && !is_code_point
                    && let Ok(byte) = u8::try_from(character)
                {
                    bytes.push(byte);
                    continue;
                }
                character
            }
            Some((_, c)) => c,
        };
        bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
    }
    Ok(if is_bytes {
        Token::Bytes(bytes)
    } else {
        Token::String(String::from_utf8_lossy(&bytes).into_owned())
    })
}

fn escaped(rest: &mut Cursor<'_>) -> Result<char, SyntaxError> {
    let Some(&(_, c)) = rest.peek() else { return Err(SyntaxError::UnterminatedString) };
    // An octal escape has no letter before its digits.
    rest.next_if(|_| !matches!(c, '0'..='3'));
    let mut code = |digits: usize, radix: u32| {
        let mut code = String::new();
        while code.len() < digits
            && let Some((_, digit)) = rest.next_if(|(_, c)| c.is_digit(radix))
        {
            code.push(digit);
        }
        let known =
            (code.len() == digits).then(|| u32::from_str_radix(&code, radix).ok().and_then(char::from_u32));
        known.flatten().ok_or(SyntaxError::ShortEscape)
    };
    match c {
        'a' => Ok('\u{7}'),
        'b' => Ok('\u{8}'),
        'f' => Ok('\u{c}'),
        'n' => Ok('\n'),
        'r' => Ok('\r'),
        't' => Ok('\t'),
        'v' => Ok('\u{b}'),
        '0'..='3' => code(3, 8),
        'x' | 'X' => code(2, 16),
        'u' => code(4, 16),
        'U' => code(8, 16),
        '\\' | '\'' | '"' | '`' | '?' => Ok(c),
        other => Err(SyntaxError::UnknownEscape(other)),
    }
}

fn number(rest: &mut Cursor<'_>) -> Result<Token, SyntaxError> {
    let mut text = String::new();
    let mut float = false;
    while let Some((_, c)) = rest.peek().copied() {
        let after_exponent = text.ends_with(['e', 'E']) && !text.starts_with("0x");
        match c {
            c if c.is_ascii_hexdigit() && text.starts_with("0x") => text.push(c),
            c if c.is_ascii_digit() => text.push(c),
            'x' | 'X' if text == "0" => text.push('x'),
            '.' if !float => {
                let mut ahead = rest.clone();
                ahead.next();
                if !ahead.peek().is_some_and(|(_, c)| c.is_ascii_digit()) {
                    break;
                }
                float = true;
                text.push(c);
            }
            'e' | 'E' if !after_exponent => {
                float = true;
                text.push(c);
            }
            '+' | '-' if after_exponent => text.push(c),
            _ => break,
        }
        rest.next();
    }
    let wrong = || SyntaxError::InvalidNumber(text.clone());
    if float {
        return text.parse().map(Token::Double).map_err(|_| wrong());
    }
    let (digits, radix) = text.strip_prefix("0x").map_or((text.as_str(), 10), |digits| (digits, 16));
    if rest.next_if(|(_, c)| matches!(c, 'u' | 'U')).is_some() {
        return u64::from_str_radix(digits, radix).map(Token::Uint).map_err(|_| wrong());
    }
    u64::from_str_radix(digits, radix).map(Token::Int).map_err(|_| wrong())
}
