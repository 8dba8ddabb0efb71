//! A bus against scripted devices, on a clock that the tests move.

use std::io::ErrorKind;

use sampan_guest::modbus::Quirk;
use sampan_guest::mqtt::Message;
use sampan_telegraf::command::{Command, Seen};
use sampan_telegraf::health::State;
use serde_json::{Value, json};

use super::*;
use crate::command::check;
use crate::map::tests::load;

const SECOND: Duration = Duration::from_secs(1);
type Reply = Result<Vec<u16>, Failure>;

/// A request: its time in milliseconds, unit, function, address, and count or value.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Sent(u128, u8, u8, u16, u16);

struct Rig {
    bus: Bus,
    time: Duration,
    sent: Vec<Sent>,
}

fn silence() -> Reply {
    Err(Failure::Unconfirmed(ErrorKind::TimedOut.into()))
}

/// Each register holds its address.
fn addresses(Sent(_, _, function, first, count): Sent) -> Reply {
    Ok(if function == 3 { (first..first + count).collect() } else { Vec::new() })
}

impl Rig {
    /// Each unit has the fields `f0` to `f7`, is polled every five seconds, and has a timeout of one.
    fn new(keys: &str, units: &[u8]) -> Self {
        let field = |n| format!("{{address={n}, name='f{n}', type='UINT16', writable=true, deadband={n}}}");
        let fields = (0..8).map(field).collect::<Vec<_>>().join(",");
        let request = |unit| format!("[[inputs.modbus.request]]\nslave_id = {unit}\nfields = [{fields}]\n");
        let head = "[[inputs.modbus]]\nname='m'\ncontroller='tcp://m:502'\ninterval='5s'\nconfiguration_type='request'";
        let map =
            load(&format!("{head}\n{keys}\n{}", units.iter().map(request).collect::<String>())).unwrap();
        Self { bus: Bus::new(map.devices, Duration::ZERO), time: Duration::ZERO, sent: Vec::new() }
    }

    /// One unit, with these fields.
    fn with_fields(fields: &str) -> Self {
        let devices = crate::map::tests::devices(&format!(
            "interval='5s'\nconfiguration_type='request'\n[[inputs.modbus.request]]\nslave_id=1\nfields=[{fields}]"
        ));
        Self { bus: Bus::new(devices, Duration::ZERO), time: Duration::ZERO, sent: Vec::new() }
    }

    /// The first addresses and the counts of the requests of the next poll.
    fn poll(&mut self, device: impl FnMut(Sent) -> Reply) -> Vec<(u16, u16)> {
        self.sent.clear();
        self.bus.output.clear();
        self.run(5, device);
        self.sent.iter().map(|sent| (sent.3, sent.4)).collect()
    }

    fn is_split(&self) -> bool {
        self.bus.output.iter().any(|output| matches!(output, Output::Reading { is_split: true, .. }))
    }

    fn now(&self) -> Now {
        Now { running: self.time, unix: self.time }
    }

    /// A response takes 10 ms, and a timeout one second.
    fn run(&mut self, seconds: u32, mut device: impl FnMut(Sent) -> Reply) {
        let end = self.time + SECOND * seconds;
        while let Some(at) = self.bus.wakeup().filter(|at| *at < end) {
            self.time = self.time.max(at);
            let Some((target, request)) = self.bus.next(self.time) else { continue };
            let word = |at: usize| u16::from_be_bytes([request.pdu()[at], request.pdu()[at + 1]]);
            let sent = Sent(self.time.as_millis(), target.unit, request.pdu()[0], word(1), word(3));
            let reply = device(sent);
            self.time += if matches!(reply, Err(Failure::Unconfirmed(_))) { SECOND } else { SECOND / 100 };
            self.sent.push(sent);
            self.bus.complete(&reply, self.now());
        }
        self.time = self.time.max(end);
    }

    fn write(&mut self, value: u16) {
        let command = Command::parse("m/1", "f0", &Message::new("t", value.to_string()));
        let write = check(&command, &self.bus.jobs[0].device, 0, &mut Seen::default(), self.now()).unwrap();
        self.bus.write(0, write, self.time);
    }

    fn readings(&self, topic: &str) -> Vec<&Reading> {
        let all = self.bus.output.iter().filter_map(|output| match output {
            Output::Reading { reading, .. } => Some(reading),
            _ => None,
        });
        all.filter(|reading| reading.topic == topic).collect()
    }

    fn outcomes(&self) -> Vec<(Status, Option<Value>)> {
        let outcome = |output: &Output| match output {
            Output::Outcome(outcome) => Some((outcome.status, outcome.value.clone())),
            _ => None,
        };
        self.bus.output.iter().filter_map(outcome).collect()
    }

    fn health(&self, job: usize) -> (State, Vec<&str>) {
        let health = self.bus.jobs[job].health.as_ref().unwrap();
        (health.state, health.errors.keys().map(String::as_str).collect())
    }

    fn writes(&self) -> Vec<u16> {
        self.sent.iter().filter(|sent| sent.2 == 6).map(|sent| sent.4).collect()
    }
}

fn touches(Sent(.., first, count): Sent, address: u16) -> bool {
    (first..first + count).contains(&address)
}

#[test]
fn a_refused_address_is_isolated_in_the_first_poll_and_recovers() {
    let mut rig = Rig::new("", &[1]);
    rig.run(1, |sent| if touches(sent, 5) { Err(Failure::Exception(2)) } else { addresses(sent) });
    let expected = json!({"f0": 0, "f1": 1, "f2": 2, "f3": 3, "f4": 4, "f6": 6, "f7": 7});
    assert_eq!(json!(rig.readings("m/1")[0].fields), expected);
    assert_eq!(rig.health(0), (State::Partial, vec!["f5 (holding 5)"]));
    rig.run(5, addresses);
    assert_eq!(rig.health(0), (State::Ok, vec![]));
    assert!(matches!(rig.sent.last(), Some(Sent(_, 1, 3, 0, 8))), "the requests are joined again");
}

#[test]
fn a_passing_exception_has_no_effect_beyond_its_poll() {
    let mut rig = Rig::new("", &[1]);
    rig.poll(|_| Err(Failure::Exception(4)));
    assert_eq!(rig.health(0).0, State::Failed);
    assert_eq!(rig.poll(addresses), [(0, 8)]);

    let mut failure = Some(Err(Failure::Exception(4)));
    let requests = rig.poll(|sent| failure.take().unwrap_or_else(|| Ok(vec![sent.4; sent.4.into()])));
    assert_eq!(requests, [(0, 8), (0, 4), (4, 4), (0, 8)]);
    assert!(rig.readings("m/1")[0].fields.values().all(|value| value == 8), "all are from the last response");
    assert!(!rig.is_split() && rig.health(0).0 == State::Ok);
}

#[test]
fn a_request_that_stays_split_has_few_parts_and_says_so() {
    let mut rig = Rig::new("", &[1]);
    let device = |sent| if touches(sent, 5) { Err(Failure::Exception(2)) } else { addresses(sent) };
    rig.poll(|_| Err(Failure::Exception(4)));
    rig.poll(device);
    assert_eq!(rig.poll(device), [(0, 8), (0, 5), (5, 1), (6, 2)]);
    assert!(rig.is_split());

    rig.poll(|sent| if sent.4 > 4 { Err(Failure::Exception(3)) } else { addresses(sent) });
    assert!(rig.is_split() && rig.readings("m/1")[0].fields.len() == 8);
    assert_eq!(rig.health(0), (State::Partial, vec!["holding 0 to 7"]));

    rig.poll(|sent| if touches(sent, 7) { Err(Failure::Exception(2)) } else { addresses(sent) });
    assert!(!rig.is_split(), "the other fields are from one response");
}

#[test]
fn requests_are_joined_after_passing_timeouts_but_rarely_tried_if_they_stay_ignored() {
    let mut rig = Rig::new("", &[1]);
    let short_only = |sent: Sent| if sent.4 > 4 { silence() } else { addresses(sent) };
    rig.run(20, short_only);
    rig.poll(short_only);
    assert!(rig.is_split());
    rig.run(40, addresses);
    assert_eq!(rig.poll(addresses), [(0, 8)]);

    rig.bus.output.clear();
    rig.run(3600, short_only);
    assert!(rig.readings("m/1").len() >= 710, "{}", rig.readings("m/1").len());
}

#[test]
fn a_device_that_takes_only_the_maps_exact_request_recovers() {
    let refusals: [fn() -> Reply; 2] = [|| Err(Failure::Exception(2)), silence];
    for refusal in refusals {
        let mut rig = Rig::with_fields(
            "{address=0, type='INT16', omit=true}, {address=1, name='a', type='INT16'}, {address=2, name='b', type='INT16'}",
        );
        rig.run(5, addresses);
        // Only the polls fail, not the probes between them.
        rig.run(10, |sent| if sent.0 % 5000 < 1000 { refusal() } else { addresses(sent) });
        rig.run(200, |sent| if (sent.3, sent.4) == (0, 3) { addresses(sent) } else { refusal() });
        assert_eq!(rig.health(0), (State::Ok, vec![]));
    }
}

#[test]
fn a_value_and_its_scale_factor_come_from_one_response_however_the_request_is_split() {
    let mut rig = Rig::with_fields(
        "{address=0, name='bad', type='INT16'}, {address=1, name='a', type='INT16', scale_factor=3},
        {address=2, name='b', type='INT16', scale_factor=3}",
    );
    let mut registers = [[0, 30_000, 500, 0xffff], [0, 3000, 50, 0]].into_iter().cycle();
    rig.run(30, |sent @ Sent(.., first, count)| {
        let words = registers.next().unwrap()[first.into()..(first + count).into()].to_vec();
        if touches(sent, 0) { Err(Failure::Exception(2)) } else { Ok(words) }
    });
    assert_eq!(rig.readings("m/1").len(), 6);
    assert!(
        rig.readings("m/1").iter().all(|reading| json!(reading.fields) == json!({"a": 3000.0, "b": 50.0}))
    );
}

#[test]
fn a_write_uses_the_scale_factor_of_that_moment_or_is_refused() {
    for (factor, value, writes, expected) in [
        (Some(0xfffe), 50, vec![5000], (Status::Written, Some(json!(50.0)))),
        (Some(1), 50, vec![5], (Status::Written, Some(json!(50.0)))),
        (Some(0xfffe), 700, vec![], (Status::Refused, None)),
        (Some(0), u16::MAX, vec![], (Status::Refused, None)),
        (Some(0x8000), 50, vec![], (Status::Refused, None)),
        (None, 50, vec![], (Status::Refused, None)),
    ] {
        let mut rig =
            Rig::with_fields("{address=0, name='f0', type='UINT16', scale_factor=1, writable=true}");
        rig.run(1, |_| Ok(vec![7, 0]));
        rig.write(value);
        let mut stored = 7;
        rig.run(3, |sent| {
            if sent.2 == 6 {
                stored = sent.4;
            }
            Ok(vec![stored, factor.ok_or(Failure::Exception(4))?])
        });
        assert_eq!((rig.writes(), rig.outcomes()), (writes, vec![expected]));
    }
}

#[test]
fn a_quirk_is_named_with_its_workaround_whether_it_hits_all_requests_or_one() {
    let quirk = || Err(Failure::Unconfirmed(Quirk::ExtraBytes.into()));
    for (last, state) in [(7, State::Failed), (0, State::Partial)] {
        let mut rig = Rig::new("", &[1]);
        rig.run(120, |sent| if sent.3 <= last { quirk() } else { addresses(sent) });
        let health = rig.bus.jobs[0].health.as_ref().unwrap();
        assert_eq!(health.state, state);
        assert!(health.errors.values().all(|why| why.contains("ignore_extra_bytes")), "{health:?}");
    }
}

#[test]
fn without_transaction_ids_a_unit_rests_after_its_probe_as_with_rtu() {
    let mut rig = Rig::new("workarounds.ignore_transaction_id = true", &[1]);
    rig.run(4, addresses);
    assert_eq!(rig.sent.iter().map(|sent| sent.0).collect::<Vec<_>>(), [0, 1010]);
}

#[test]
fn a_unit_that_takes_any_response_gets_no_late_one_of_another_unit() {
    let keys = "workarounds = {ignore_transaction_id = true, ignore_unit_id = true}";
    let mut rig = Rig::new(keys, &[1, 2]);
    rig.run(4, addresses);
    rig.bus.output.clear();
    // The converter passes the response of unit 1 on after the timeout, and then lags until the line is quiet.
    let mut is_late = true;
    let mut late_until = 0;
    rig.run(20, |sent| {
        if sent.1 == 1 && std::mem::take(&mut is_late) {
            late_until = sent.0 + 2500;
            return silence();
        }
        let unit = if sent.0 < late_until { 1 } else { sent.1 };
        Ok(vec![unit.into(); sent.4.into()])
    });
    let values: Vec<_> = rig.readings("m/2").iter().map(|reading| reading.fields["f0"].clone()).collect();
    assert_eq!(values, [2; 4]);

    rig.bus.output.clear();
    rig.run(300, |sent| if sent.1 == 1 { silence() } else { addresses(sent) });
    assert!(rig.readings("m/2").len() >= 55, "{} beside a dead unit", rig.readings("m/2").len());
}

#[test]
fn a_quirk_is_named_again_when_its_device_is_back() {
    let mut rig = Rig::new("", &[1]);
    for _ in 0..2 {
        rig.run(30, |_| Err(Failure::Unconfirmed(Quirk::ExtraBytes.into())));
        assert_eq!(rig.health(0).0, State::Failed);
        rig.run(30, |_| silence());
        assert_eq!(rig.health(0).0, State::Unreachable);
    }
}

#[test]
fn only_a_device_that_says_nothing_but_failure_or_busy_is_out_of_service() {
    let mut rig = Rig::new("", &[1]);
    for (code, expected) in [(4, true), (2, false), (6, true)] {
        rig.poll(|_| Err(Failure::Exception(code)));
        assert_eq!(rig.bus.jobs[0].is_out_of_service, expected, "{code}");
    }
    rig.poll(|sent| if touches(sent, 5) { Err(Failure::Exception(4)) } else { addresses(sent) });
    assert!(!rig.bus.jobs[0].is_out_of_service);
}

#[test]
fn an_ignored_address_is_isolated_wherever_it_is() {
    for (keys, bad) in
        ["", "transmission_mode = 'RTUoverTCP'"].into_iter().flat_map(|keys| (0..8).map(move |n| (keys, n)))
    {
        let mut rig = Rig::new(keys, &[1]);
        let device = |sent| if touches(sent, bad) { silence() } else { addresses(sent) };
        rig.run(100, device);
        rig.bus.output.clear();
        rig.run(300, device);
        let readings = rig.readings("m/1");
        assert!(
            readings.len() == 60 && readings.iter().all(|reading| reading.fields.len() == 7),
            "{keys} {bad}"
        );
        assert_eq!(rig.health(0), (State::Partial, vec![format!("f{bad} (holding {bad})").as_str()]));
    }
}

#[test]
fn an_input_whose_addresses_are_all_ignored_does_not_silence_another_of_its_slave() {
    for mode in ["TCP", "RTUoverTCP"] {
        let input = |name, address| {
            format!(
                "[[inputs.modbus]]\nname='{name}'\ncontroller='tcp://m:502'\ntransmission_mode='{mode}'\nslave_id=1
                holding_registers=[{{name='f', byte_order='AB', data_type='UINT16', scale=1, address=[{address}]}}]\n"
            )
        };
        let devices = load(&(input("bad", 9) + &input("good", 0))).unwrap().devices;
        let mut rig = Rig { bus: Bus::new(devices, Duration::ZERO), time: Duration::ZERO, sent: Vec::new() };
        rig.run(600, |sent| if touches(sent, 9) { silence() } else { addresses(sent) });
        assert!(rig.readings("good/1").len() >= 55, "{mode}");
        assert!(rig.health(0).0 >= State::Failed && rig.health(1).0 == State::Ok);
    }
}

#[test]
fn dead_devices_delay_a_poll_by_one_timeout_at_most_and_recover() {
    let mut rig = Rig::new("", &[1, 2, 3, 4, 5, 6, 7, 8, 9]);
    let device = |sent: Sent| if sent.1 == 9 { addresses(sent) } else { silence() };
    rig.run(10, device);
    rig.bus.output.clear();
    rig.sent.clear();
    rig.run(600, device);
    assert!(rig.readings("m/9").len() >= 120);
    assert!(rig.readings("m/9").iter().all(|reading| reading.unix.as_millis() % 5000 <= 1010));
    assert!(rig.sent.iter().filter(|sent| sent.1 == 1).count() < 25);
    assert!(rig.readings("m/1").is_empty() && rig.health(0) == (State::Unreachable, vec!["m:502"]));
    rig.run(35, addresses);
    assert!((0..9).all(|job| rig.health(job).0 == State::Ok));
}

#[test]
fn after_a_timeout_with_rtu_the_first_response_is_discarded_and_the_unit_rests() {
    let mut rig = Rig::new("transmission_mode = 'RTUoverTCP'", &[1]);
    rig.run(4, addresses);
    let mut replies = [silence(), Ok(vec![99; 8])].into_iter();
    rig.run(8, |sent| replies.next().unwrap_or_else(|| addresses(sent)));
    assert_eq!(rig.sent.iter().map(|sent| sent.0).collect::<Vec<_>>(), [0, 1010, 5000, 7000, 10_000]);
    assert!(rig.readings("m/1").iter().all(|reading| reading.fields["f0"] == 0));
    let mut replies = [silence(), Ok(vec![99; 8])].into_iter();
    rig.write(1);
    rig.run(4, |sent| replies.next().unwrap_or_else(|| addresses(sent)));
    assert_eq!(rig.sent[5..8].iter().map(|sent| sent.0).collect::<Vec<_>>(), [12_000, 14_000, 15_010]);
}

#[test]
fn a_write_is_sent_once_whatever_becomes_of_it() {
    let refused = || Err(Failure::NotSent(ErrorKind::ConnectionRefused.into()));
    for (reply, expected) in [
        (Ok(Vec::new()), (Status::Written, Some(json!(0)))),
        (silence(), (Status::Unknown, Some(json!(0)))),
        (Err(Failure::Exception(11)), (Status::Unknown, Some(json!(0)))),
        (Err(Failure::Exception(6)), (Status::Failed, Some(json!(0)))),
        (refused(), (Status::Refused, None)),
    ] {
        let (mut rig, mut reply) = (Rig::new("busy_retries = 3", &[1]), Some(reply));
        rig.write(42);
        rig.run(60, |sent| if sent.2 == 6 { reply.take().unwrap() } else { addresses(sent) });
        assert_eq!((rig.outcomes(), rig.writes()), (vec![expected], vec![42]));
    }
}

#[test]
fn commands_keep_their_order_and_none_waits_for_a_dead_device() {
    let mut rig = Rig::new("", &[1]);
    (0..33).for_each(|value| rig.write(value));
    assert_eq!(rig.outcomes(), [(Status::Refused, None)]);
    rig.run(1, addresses);
    assert_eq!(rig.writes(), (0..32).collect::<Vec<_>>());
    rig.bus.output.clear();
    (100..102).for_each(|value| rig.write(value));
    rig.run(10, |_| silence());
    rig.run(60, addresses);
    assert_eq!(rig.outcomes(), [(Status::Unknown, None), (Status::Refused, None)]);
    assert_eq!(rig.writes()[32..], [100]);
}

#[test]
fn on_change_heeds_deadbands_heartbeats_and_failures_for_each_slave() {
    let mut rig = Rig::new("on_change = true\nheartbeat = '1m'", &[1, 2]);
    rig.run(100, |Sent(time, unit, ..)| {
        let f2 = if unit == 1 { (time / 5000).min(4) as u16 } else { 0 };
        if unit == 2 && time / 1000 == 30 { silence() } else { Ok(vec![0, 0, f2, 0, 0, 0, 0, 0]) }
    });
    let times = |topic| rig.readings(topic).iter().map(|reading| reading.unix.as_secs()).collect::<Vec<_>>();
    assert_eq!((times("m/1"), times("m/2")), (vec![0, 15, 75], vec![0, 35, 95]));
}

#[test]
fn a_busy_device_is_asked_again_after_the_wait_and_pauses_are_kept() {
    let workarounds = "workarounds = {pause_between_requests = '50ms', close_connection_after_gather = true}";
    let mut rig = Rig::new(&format!("busy_retries = 2\nbusy_retries_wait = '0.1s'\n{workarounds}"), &[1, 2]);
    rig.run(1, |sent| if sent.1 == 1 { Err(Failure::Exception(6)) } else { addresses(sent) });
    assert_eq!(
        rig.sent.iter().map(|sent| (sent.0, sent.1)).collect::<Vec<_>>(),
        [(0, 1), (60, 2), (120, 1), (230, 1)]
    );
    assert_eq!((rig.health(0).0, rig.bus.output.last()), (State::Failed, Some(&Output::Close)));
}

#[test]
fn alternating_causes_of_one_outage_are_reported_once_each() {
    let mut rig = Rig::new("", &[1]);
    let outage = |rig: &mut Rig| {
        let mut output = Vec::new();
        for why in ["refused", "no response"].repeat(5) {
            rig.bus.jobs[0].unreachable(&Silence { why: why.into(), state: State::Unreachable }, &mut output);
        }
        output.len()
    };
    assert_eq!(outage(&mut rig), 2);
    rig.run(1, addresses);
    assert_eq!(rig.health(0).0, State::Ok);
    assert_eq!(outage(&mut rig), 2);
}
