//! Serial ports on pseudo-terminals; GPIO and I²C on the simulated drivers of `drivers.c`.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::Command;

use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use rustix::termios::{ControlModes, tcgetattr};
use sampan_cri::Device;

use super::interfaces::Guest;

fn grant(guest: &mut Guest, name: &str, host_path: PathBuf) {
    let (resource, container_path) = (format!("sampan.dev/{name}"), format!("/dev/{name}0").into());
    guest.config.devices.push(Device { resource, host_path, container_path, permissions: "rw".into() });
}

/// A new pseudo-terminal: the far end of the line, and the port's path.
fn line() -> (File, PathBuf) {
    let far = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    unlockpt(&far).unwrap();
    let port = ptsname(&far, Vec::new()).unwrap().into_string().unwrap();
    (far.into(), port.into())
}

#[tokio::test]
async fn guests_use_only_granted_serial_ports_and_get_every_byte() {
    let (mut guest, (mut far, port)) = (Guest::new(), line());
    let name = port.display().to_string();
    guest.check(&[(&format!("echo {name}"), &format!("error: {name} is not granted"))]).await;
    grant(&mut guest, "serial", port);
    let other_kind = "error: /dev/serial0 is another kind of device";
    let listed = r#"[("sampan.dev/serial", "/dev/serial0")]"#;
    guest
        .check(&[
            ("devices", listed),
            ("gpio /dev/serial0 0 1", other_kind),
            ("i2c /dev/serial0 1 1", other_kind),
        ])
        .await;

    let id = guest.start(&["echo /dev/serial0"]).await;
    guest.node.logged(&id, r#"[] Some("/dev/serial0: the port is in use")"#).await;
    let settings = tcgetattr(&far).unwrap();
    assert_eq!(
        (settings.output_speed(), settings.control_modes.contains(ControlModes::CSTOPB)),
        (19_200, true)
    );
    let (sent, mut echoed) = ((0..=255).collect::<Vec<u8>>(), vec![0; 256]);
    far.write_all(&sent).unwrap();
    far.read_exact(&mut echoed).unwrap();
    assert_eq!(echoed, sent);
    drop(far);
    assert!(guest.output(&id).await[1].starts_with("error: "));

    // Modbus RTU: the well-known request for three registers of unit 17, and its answer.
    let (mut far, port) = line();
    guest.config.devices[0].host_path = port;
    let (id, mut request) = (guest.start(&["rtu sampan.dev/serial"]).await, [0; 8]);
    far.read_exact(&mut request).unwrap();
    assert_eq!(request, [0x11, 0x03, 0x00, 0x6b, 0x00, 0x03, 0x76, 0x87]);
    far.write_all(&[0x11, 0x03, 0x06, 0xae, 0x41, 0x56, 0x52, 0x43, 0x40, 0x49, 0xad]).unwrap();
    assert_eq!(guest.output(&id).await, ["[44609, 22098, 17216]"]);
    guest.config.devices[0].permissions = "r".into();
    guest.check(&[("echo /dev/serial0", "error: /dev/serial0 is not granted for both")]).await;
}

/// Runs the calling test again, in a process with the simulated drivers.
fn rerun_with_drivers() {
    let folder = tempfile::tempdir().unwrap();
    let (source, library) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/drivers.c"), folder.path().join("drivers.so"));
    assert!(
        Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status().unwrap().success()
    );
    let mut test = Command::new(std::env::current_exe().unwrap());
    let output = test.arg("guests_use_gpio").env("LD_PRELOAD", library).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
}

#[tokio::test]
async fn guests_use_gpio_lines_and_i2c_buses() {
    if !std::env::var("LD_PRELOAD").is_ok_and(|library| library.ends_with("drivers.so")) {
        return rerun_with_drivers();
    }
    let mut guest = Guest::new();
    let (chip, bus) = (guest.node.path("chip"), guest.node.path("bus"));
    for (name, path) in [("gpio", &chip), ("i2c", &bus)] {
        fs::write(path, "").unwrap();
        grant(&mut guest, name, path.clone());
    }
    let table = [
        (
            "gpio /dev/gpio0 3 5",
            "((false, None), true, Some(Edge { active: true, nanos: 12345, sequence: 1 }))",
        ),
        ("gpio /dev/gpio0 99 5", "error: /dev/gpio0: Invalid argument"),
        ("i2c sampan.dev/i2c 80 2", "Ok(([7], [8, 9]))"),
        ("i2c sampan.dev/i2c 81 2", "Err(NoAcknowledge(Address))"),
        ("i2c sampan.dev/i2c 80 8192", "Err(Overrun)"),
    ];
    guest.check(&table).await;
    let requests =
        "sampan 3 INPUT ACTIVE_LOW EDGE_RISING EDGE_FALLING BIAS_PULL_UP debounce=500\nsampan 5 OUTPUT\n";
    assert_eq!(fs::read_to_string(chip).unwrap(), requests);
    assert_eq!(fs::read_to_string(bus).unwrap(), "write 4, stop\nwrite 1, read 3, stop\nwrite 4, stop\n");
}
