//! The settings of services as `sampan install`, vendors and administrators define them.

use super::*;

const DROP_IN: &str = "/etc/systemd/system/sampan.service.d/50-site.conf";
const VENDORS_UNIT: &str = "/usr/lib/systemd/system/sampan.service";

/// The parts that matter of a unit of version 0.5.0.
const RELEASED_UNIT: &str = r#"[Unit]
RequiresMountsFor=/claims /mnt/ssd "/srv/my data"
[Service]
ExecStart="/usr/local/bin/sampan" "server" "--write-kubeconfig=/$$HOME/100%%\\\"" "--default-local-storage-path=/claims"
EnvironmentFile=/etc/sampan/sampan.env
User=edge
"#;

fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = root.path().join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    root
}

fn service(files: &[(&str, &str)]) -> InstalledService {
    InstalledService::read(machine(files).path())
}

#[test]
fn a_machine_without_a_service_has_the_defaults_of_a_server() {
    let service = service(&[]);
    let words = ["sampan", "server", "--config=/dev/null"].map(std::ffi::OsString::from);
    let crate::args::Command::Server(args) = crate::args::parse(words.into()).unwrap().command else {
        unreachable!()
    };
    assert_eq!(service.grace_period(), args.cluster.node.pods.shutdown_grace_period);
    assert_eq!(
        service.data_dir,
        sampan_base::data_dir::choose(sampan_base::mode::Mode::Server, None).unwrap()
    );
    assert_eq!((service.definition, service.role, service.user), (None, None, None));
}

#[test]
fn the_short_options_are_those_of_the_parser() {
    let command = crate::args::command();
    let arguments = command.find_subcommand("server").unwrap().get_arguments();
    let mut known: Vec<_> =
        arguments.filter_map(|option| option.get_long().zip(option.get_short())).collect();
    known.sort_unstable();
    assert_eq!(known, SHORT_OPTIONS);
}

#[test]
fn a_released_unit_is_understood() {
    let service = service(&[(UNIT, RELEASED_UNIT), (VARIABLES, "SAMPAN_DATA_DIR='/srv/my data'\n")]);
    assert_eq!(service.data_dir, Path::new("/srv/my data"));
    assert_eq!(service.kubeconfig(), Path::new("/$HOME/100%\\\""));
    assert_eq!(service.storage_dir(), Path::new("/claims"));
    assert_eq!(service.program.as_deref(), Some(Path::new("/usr/local/bin/sampan")));
    assert_eq!((service.role, service.user.as_deref()), (Some(ServiceRole::Server), Some("edge")));
}

#[test]
fn the_data_directory_of_a_released_unit_is_found_without_its_variables() {
    let root = machine(&[(UNIT, RELEASED_UNIT), ("/claims/runtime/a", ""), ("/srv/my data/runtime/a", "")]);
    let files = Files { root: root.path(), planned: &[] };
    let mut definition = systemd::read(&files).unwrap();
    assert_eq!(InstalledService::resolve(&files, &definition).data_dir, Path::new(DATA_DIR));
    definition.has_hidden_variables = true;
    assert_eq!(InstalledService::resolve(&files, &definition).data_dir, Path::new("/srv/my data"));
}

#[test]
fn arguments_come_before_the_configuration_file_and_that_before_variables() {
    let unit = (
        UNIT,
        "Environment=SAMPAN_DATA_DIR=/unit\nEnvironmentFile=-/vars\nExecStart=/bin/sampan agent $MORE",
    );
    let variable = ("/vars", "SAMPAN_DATA_DIR=\"/variable\"");
    let config = (CONFIG_FILE, "data-dir: /config");
    let other = ("/other.yaml", "data-dir: /other");
    let cases: [(&[(&str, &str)], &str); 11] = [
        (&[unit], "/unit"),
        (&[unit, variable], "/variable"),
        (&[unit, variable, (DROP_IN, "Environment=SAMPAN_DATA_DIR=/drop-in")], "/variable"),
        (&[unit, variable, (DROP_IN, "EnvironmentFile=\nEnvironment=A=b \"SAMPAN_DATA_DIR=/a b\"")], "/a b"),
        (&[unit, variable, config], "/config"),
        (&[unit, config, other, ("/vars", "SAMPAN_CONFIG_FILE=/other.yaml")], "/other"),
        (&[unit, config, other, ("/vars", "MORE=-c /other.yaml")], "/other"),
        (
            &[unit, config, (DROP_IN, "ExecStart=\nExecStart=-/bin/sampan agent \\\n# Why.\n -d %S/b")],
            "/var/lib/b",
        ),
        (
            &[unit, (DROP_IN, "WorkingDirectory=/w\nExecStart=nice sampan agent -d.${SAMPAN_DATA_DIR}")],
            "/w/unit",
        ),
        (&[(VENDORS_UNIT, "ExecStart=/bin/sampan server --data-dir /vendor")], "/vendor"),
        (&[unit, (VENDORS_UNIT, "ExecStart=/bin/sampan server --data-dir /vendor")], "/unit"),
    ];
    for (files, expected) in cases {
        assert_eq!(service(files).data_dir, Path::new(expected), "{files:?}");
    }
}

#[test]
fn a_script_for_openrc_is_understood() {
    let script = "command=/usr/bin/sampan\ncommand_args=''\\''agent'\\'' '\\''--config=/a\\ b'\\'''\n\
                  command_user=edge\nexport SAMPAN_DATA_DIR='/script'\nset -a\n. /etc/sampan/sampan.env\n";
    assert_eq!(service(&[(SCRIPT, script)]).data_dir, Path::new("/script"));
    let config = ("/a\\ b", "shutdown-grace-period: 300");
    let service = service(&[(SCRIPT, script), (VARIABLES, "SAMPAN_DATA_DIR='/variable'"), config]);
    assert_eq!(service.data_dir, Path::new("/variable"));
    assert_eq!(service.grace_period(), Duration::from_secs(300));
    assert_eq!((service.role, service.user.as_deref()), (Some(ServiceRole::Agent), Some("edge")));
}

#[test]
fn a_broken_configuration_file_is_named() {
    let error = service(&[(CONFIG_FILE, "data-dir: [")]).config_error.unwrap();
    assert!(error.starts_with("/etc/sampan/config.yaml: not YAML"), "{error}");
}

#[test]
fn an_inittab_without_openrc_belongs_to_a_foreign_init() {
    let root = tempfile::tempdir().unwrap();
    for (file, is_foreign) in [("etc/hostname", false), ("etc/inittab", true), ("sbin/openrc-run", false)] {
        let path = root.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
        assert_eq!(Init::is_foreign(root.path()), is_foreign, "{file}");
    }
}
