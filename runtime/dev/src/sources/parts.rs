//! Adds a part to the project file. It edits the text, so that the comments and the layout stay.

use std::path::Path;

use sampan_base::error::{CommandError, WithContext};

use super::project::{FILE, Project};

const KEY: &str = "parts:";

/// Lists the folder `name` among the parts of the project in `folder`. Returns whether there is such a project.
///
/// # Errors
/// When the project file is invalid, or cannot be changed.
pub fn add_part(folder: &Path, name: &str) -> Result<bool, CommandError> {
    let file = folder.join(FILE);
    if !file.is_file() {
        return Ok(false);
    }
    let failed = || format!("failed to add {name} to `parts` in {}; add it by hand", file.display());
    let text = sampan_util::text::read(&file).with_context(failed)?;
    let mut expected = Project::parse(&text).with_context(failed)?;
    if expected.parts.iter().any(|part| part == Path::new(name)) {
        return Ok(true);
    }

    expected.parts.push(name.into());
    let edited = with_part(&text, name);
    if Project::parse(&edited) != Ok(expected) {
        return Err(CommandError::new(failed()));
    }
    std::fs::write(&file, edited).with_context(failed)?;
    Ok(true)
}

fn with_part(text: &str, name: &str) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let key = lines.iter().position(|line| line.starts_with(KEY)).unwrap_or_else(|| {
        lines.push(KEY.to_owned());
        lines.len() - 1
    });

    let items = lines.iter().skip(key + 1).take_while(|line| line.trim_start().starts_with("- "));
    let (count, indent) =
        (items.clone().count(), items.filter_map(|item| item.find('-')).next().unwrap_or(2));
    match lines.get_mut(key).and_then(|line| Some((line.find(']')?, line))) {
        Some((end, line)) if line.contains("[]") => line.insert_str(end, name),
        Some((end, line)) => line.insert_str(end, &format!(", {name}")),
        None => lines.insert(key + 1 + count, format!("{:indent$}- {name}", "")),
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_added_in_the_style_of_the_file() {
        for (before, after) in [
            ("# mine\nmanifests: []", "# mine\nmanifests: []\nparts:\n  - web\n"),
            ("parts:\r\n- api # first\r\nmanifests: []\r\n", "parts:\n- api # first\n- web\nmanifests: []\n"),
            ("parts: [api] # all\n", "parts: [api, web] # all\n"),
            ("parts: []\n", "parts: [web]\n"),
            ("parts: [web]\n", "parts: [web]\n"),
        ] {
            let folder = tempfile::tempdir().unwrap();
            std::fs::write(folder.path().join(FILE), before).unwrap();
            assert!(add_part(folder.path(), "web").unwrap());
            assert_eq!(std::fs::read_to_string(folder.path().join(FILE)).unwrap(), after);
        }
    }

    #[test]
    fn a_file_that_the_edit_would_damage_stays() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!add_part(folder.path(), "web").unwrap());
        std::fs::write(folder.path().join(FILE), "{parts: [api]}").unwrap();
        assert!(add_part(folder.path(), "web").unwrap_err().to_string().contains("add it by hand"));
        assert_eq!(std::fs::read_to_string(folder.path().join(FILE)).unwrap(), "{parts: [api]}");
    }
}
