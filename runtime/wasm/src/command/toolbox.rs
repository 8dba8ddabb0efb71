//! The toolbox: a shell and common commands, which can run in every container.

/// The toolbox's programs, a line each; a test of the module compares the list with the module.
const PROGRAMS: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/toolbox/programs.txt"));

/// Where commands are looked for in a container without the variable `PATH`.
pub(crate) const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Whether the toolbox has a program: `sh`, or a path such as `/bin/sh`.
#[must_use]
pub(crate) fn provides(program: &str) -> bool {
    let (directory, name) = program.rsplit_once('/').unwrap_or(("bin", program));
    // A missing script such as `/scripts/sync` must not turn into the program of that name.
    let is_usual = matches!(super::base_name(directory), "bin" | "sbin" | "busybox")
        || matches!(name, "busybox" | "toolbox");
    is_usual && PROGRAMS.lines().any(|known| known == name)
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
            ("/scripts/sync", false),
            ("", false),
            ("/bin/", false),
        ] {
            assert_eq!(provides(program), expected, "{program:?}");
        }
    }
}
