//! A file with the values of variables: a line `NAME=value` for each.

use std::path::{Path, PathBuf};

use crate::Variables;

/// Why a file of variables cannot be used. It never shows the file's content, which may be secret.
#[derive(Debug, thiserror::Error)]
pub enum EnvFileError {
    /// It cannot be read, or is not text.
    #[error("failed to read {}", .0.display())]
    Read(PathBuf, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// This line is neither an assignment nor a comment.
    #[error("{}:{}: expected NAME=value, with a name of letters, digits and underscores", .0.display(), .1)]
    Syntax(PathBuf, usize),
}

/// Reads a file of variables. A value is the rest of its line, without a pair of quotes around it. Nothing in it is replaced,
/// so a password may have any character.
pub fn read_variables(file: &Path) -> Result<Variables, EnvFileError> {
    let text =
        sampan_util::text::read(file).map_err(|error| EnvFileError::Read(file.to_owned(), error.into()))?;
    parse(&text).map_err(|line| EnvFileError::Syntax(file.to_owned(), line))
}

/// Fails with the number of the first invalid line.
fn parse(text: &str) -> Result<Variables, usize> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let mut variables = Variables::new();
    for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) =
            line.split_once('=').filter(|(name, _)| is_name(name.trim_end())).ok_or(number)?;
        let value = value.trim_start();
        let unquoted = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        variables.insert(name.trim_end().to_owned(), unquoted.unwrap_or(value).to_owned());
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_taken_as_they_are_written() {
        let variables = parse("# the label\r\nA=pa$word#1=\r\n\nB = \" two \"\nC=\nD=it's\n").unwrap();
        assert_eq!(Vec::from_iter(variables.values()), ["pa$word#1=", " two ", "", "it's"]);
        assert_eq!(parse("A=1\nexport B=2"), Err(2));
        assert_eq!(parse("secret"), Err(1));
    }
}
