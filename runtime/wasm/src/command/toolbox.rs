//! The toolbox: a shell and common commands, which can run in every container.

/// The toolbox's programs, a line each; a test of the module compares the list with the module.
const PROGRAMS: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/toolbox/programs.txt"));

/// Whether the toolbox has a program: `sh`, or a path such as `/bin/sh`.
#[must_use]
pub(crate) fn provides(program: &str) -> bool {
    let name = super::base_name(program);
    !name.is_empty() && PROGRAMS.lines().any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use super::provides;

    #[test]
    fn programs_are_known_by_name_and_path() {
        for (program, expected) in [
            ("sh", true),
            ("/bin/sh", true),
            ("/usr/bin/tar", true),
            ("[", true),
            ("docker", false),
            ("", false),
            ("/bin/", false),
        ] {
            assert_eq!(provides(program), expected, "{program:?}");
        }
    }
}
