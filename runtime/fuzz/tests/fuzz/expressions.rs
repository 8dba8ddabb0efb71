//! Small languages: CEL, selectors, schedules, quantities, variables, names.

use std::collections::BTreeMap;

use jiff::Timestamp;
use sampan_api::cron::{Schedule, SecondsSchedule, time_zone};
use sampan_api::quantity::Quantity;
use sampan_api::selector::{FieldSelector, LabelSelector};
use sampan_bundle::{Substitution, Variables, Version, VersionRange};
use sampan_cel::{Budget, Program, Size, Ty, Val};
use serde_json::json;

use crate::engine::Target;
use crate::mutate::Format;

const CEL: &str = r#"1 + 2 * 3 - 4 / 2 == 5 && !(7 % 4 == 2) || -self.n < 0
has(self.s) ? self.s.substring(1, 2) + self.s.charAt(0) : 'é\x41\u00e9' + r'\d' + """a"""
self.l.all(x, x > 0) && self.l.exists(i, x, x == i) && self.l.exists_one(x, x == 1)
self.l.map(x, [x, x + 1]).flatten().filter(x, x > 1).distinct().sort().reverse().slice(0, 1)
self.l.map(x, self.s + self.s).map(x, x + x).join(', ').split(',', 2)[0].replace('a', 'bb', 3)
self.s.indexOf('b') + self.s.lastIndexOf('é') + size(self.s.trim().upperAscii().lowerAscii())
self.s.matches('^a[a-z]{1,3}') || self.s.find('b+') == self.s.findAll('.', 2)[0]
'%s %d %.2f %x %e %b %o'.format([self.m, 1, 2.5, 10, 1.5, 3, 8]) + strings.quote(self.s)
{'a': [1u, 2.5, null], ?'b': self.?x}['a'][0] in [?optional.of(1u), uint(2)]
self.?m.?k.orValue('d') + self.m[?'x'].or(optional.ofNonZeroValue('v')).value()
timestamp('2026-01-02T03:04:05Z') + duration('1h30m') - duration('-5s') > timestamp(1000)
timestamp('2026-01-02T03:04:05.5+01:00').getHours('Europe/Berlin') + timestamp(5).getDayOfYear('-02:30')
(timestamp(7) - timestamp(3) + duration('9s')).getMilliseconds() + int(timestamp(2)) + int('12') + int(2.5)
quantity('1.5Gi').add(quantity('100m')).sub(3).compareTo(quantity('1e3')) + quantity('5k').asInteger()
cidr('10.0.0.1/8').masked().containsIP(ip('10.1.2.3')) && cidr('fd00::/64').containsCIDR('fd00::/96')
url('https://a.example:80/p%20q?k=v&k=w#f').getQuery()['k'][1] + url('https://[::1]/').getHostname()
semver('1.2.3-rc.1+b').compareTo(semver('1.2.0')) + semver('1.0.0').major()
math.greatest(1, 2u, 3.5) > math.least([1, 2]) && math.abs(-3) == 3 && math.round(1.5) == math.sqrt(4)
lists.range(5).sum() + self.l.max() + self.l.indexOf(2) + self.l.first().value()
sets.contains(self.l, [1]) && sets.equivalent([1], [1]) && [self.l, self.l].map(x, [x, x]) != []
format.named('dns1123Label').value().validate(self.s).hasValue() && type(b'\xff' + bytes('a')) == bytes
string(2.5) + string(b'a') + string(duration('1s')) + jsonpatch.escapeKey('a/b') + string(double('1e3'))
lists.range(20).map(i, 'ab').join().replace('', 'cd').replace('', 'ef').split('').size()
Object{spec: Object.spec{replicas: 1, names: ['a']}}"#;

#[test]
fn cel() {
    let object = json!({"n": 3, "s": "abé€c", "l": [1, 2, 3], "m": {"k": "v"}});
    // An evaluation may build values until its cost limit ends it.
    Target::new("cel", Format::Text, &CEL.lines().collect::<Vec<_>>()).cases(3000).base_mib(64).run_text(
        move |text| {
            let Ok(program) = Program::compile(text) else { return false };
            program.check(vec![("self", Ty::Any)]);
            program.estimate(vec![("self", Size::Map(1 << 20, Size::String(1 << 20).into()))]);
            drop((
                program.unknown_function(),
                program.unknown_variable(&["self"]),
                program.members_of("self"),
            ));
            let value = program.evaluate(vec![("self", Val::of(&object, None))], &mut Budget::default());
            value.map(|value| value.to_json()).is_ok()
        },
    );
}

#[test]
fn selectors() {
    let seeds = [
        "app=web,tier!=db",
        "a.example/b in (x, y),!c,d",
        "n>1,m<20,e notin (),f==",
        r"spec.nodeName=a\,b\=c",
    ];
    Target::new("selectors", Format::Text, &seeds).run_text(|text| {
        let labels = LabelSelector::parse(text).map(|selector| selector.matches_by(|_| Some("5")));
        let fields = FieldSelector::parse(text).map(|selector| selector.matches(|_| Some("a")));
        labels.is_ok() || fields.is_ok()
    });
}

#[test]
fn schedules() {
    let seeds = [
        "*/5 1-3,7 1 jan-mar/2 mon",
        "0 0 29 2 *",
        "@every 1h30m",
        "@daily",
        "10/20 0 3 L * ?",
        "0 0 12 15W * ?",
        "0 0 12 ? * 5#3",
        "0 0 LW * 5L",
    ];
    let zone = time_zone("Australia/Lord_Howe").unwrap();
    let now: Timestamp = "2027-03-01T12:00:00Z".parse().unwrap();
    Target::new("schedules", Format::Text, &seeds).run_text(move |text| {
        let schedules = [Schedule::parse(text), Schedule::parse_extended(text)];
        for schedule in schedules.iter().flatten() {
            schedule.next(Timestamp::MAX, &zone);
            assert!(schedule.next(now, &zone).is_none_or(|next| next > now));
            assert!(schedule.latest(Timestamp::UNIX_EPOCH, now, &zone).is_none_or(|latest| latest <= now));
        }
        let seconds = SecondsSchedule::parse(text).map(|schedule| schedule.next(now));
        let backups = text.parse::<sampan_backup::Schedule>().map(|schedule| schedule.next(now));
        schedules.iter().any(Result::is_ok) || seconds.is_ok() || backups.is_ok()
    });
}

#[test]
fn quantities_and_times() {
    let seeds = ["1.5Gi", "-100m", "12e-3", "+0.001E", "1h30m5.5s", "7d", "2026-01-02T03:04:05.678+01:00"];
    Target::new("quantities", Format::Text, &seeds).cases(1500).run_text(|text| {
        let quantity =
            Quantity::parse(text).map(|it| (it.value(), it.milli_value(), it.round_up_milli().to_string()));
        let time = sampan_api::time::parse(text).map(sampan_api::time::format_micros);
        let (go, own) = (sampan_api::duration::parse_go(text), sampan_api::duration::parse_or_seconds(text));
        quantity.is_ok() || time.is_some() || go.is_some() || own.is_ok()
    });
}

#[test]
fn variables() {
    let seeds = [
        "${A} $${B} ${C:=x${A}} ${D:-1}",
        "${A:1:2}${A^^}${A,}${#A}",
        "${A/b/cc}${A//é/${A}}${A#a*}${A%%*c}",
        "$(A) $$(B)",
    ];
    let values = Variables::from([("A".to_owned(), "abé€c".to_owned())]);
    Target::new("variables", Format::Text, &seeds).cases(2000).run_text(move |text| {
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": text}});
        drop((sampan_bundle::expand(text), sampan_bundle::inspect(&object)));
        drop(sampan_bundle::escape_literals(&mut object.clone()));
        drop(sampan_kubelet::env::expand(text, &mut { 1 << 20 }, |name| values.get(name).cloned()));
        Substitution::Always.render(vec![object], Some(&values)).is_ok()
    });
}

#[test]
fn names_and_addresses() {
    let digest = "ab".repeat(32);
    let token = sampan_join::JoinToken::generate(&digest, sampan_join::TokenRole::Agent).unwrap().to_string();
    let image = format!("registry.example:5000/a/b:v1@sha256:{digest}");
    let seeds = [
        &image,
        &token,
        "1.2.3-rc.1+5",
        ">=1.2 <2.0.0 || ^3.1",
        "10.42.0.0/16,fd00::/56",
        "http://u:p%40@[::1]:3128",
    ];
    let version: Version = "1.5.0".parse().unwrap();
    Target::new("names", Format::Text, &seeds).run_text(move |text| {
        drop(sampan_backup::BackupName::parse(text));
        let valid = [
            text.parse::<sampan_images::Reference>().map(|image| image.repository()).is_ok(),
            text.parse::<sampan_join::JoinToken>().is_ok(),
            text.parse::<Version>().map(|version| version.tag()).is_ok(),
            text.parse::<VersionRange>().map(|range| range.contains(&version)).is_ok(),
            text.parse::<sampan_network::Cidrs>().is_ok(),
            sampan_http::proxy::Proxy::parse(text).is_some(),
        ];
        valid.contains(&true)
    });
}

#[test]
fn corefiles() {
    let seeds = [
        "a.example:53 b.example {\n  forward . 192.0.2.1 192.0.2.2:5353\n  cache 30\n}\n",
        "a.example {\n  hosts {\n    192.0.2.3 x.a.example # c\n    fallthrough\n  }\n  rewrite name suffix .a .b\n}\n",
    ];
    Target::new("corefiles", Format::Text, &seeds).run_text(|text| {
        let parse =
            |name: &str| sampan_network::dns::Custom::parse(&BTreeMap::from([(name.into(), text.into())]));
        parse("a.override").complaints.is_empty() | parse("a.server").complaints.is_empty()
    });
}

#[test]
fn lines_of_logs_and_environment_files() {
    let seeds = ["2026-01-02T03:04:05.678Z stdout F text", "# c\nA='b'\nKEY='one\ntwo' # d\n"];
    Target::new("lines", Format::Text, &seeds).run(|input| {
        let variable = sampan_kubelet::env::file::value(&String::from_utf8_lossy(input), "KEY");
        sampan_kubelet::server::cri_log::parse(input).is_some() || variable.is_ok()
    });
}

#[test]
fn a_cel_result_beyond_the_budget_is_never_built() {
    let object = json!({"s": "a".repeat(1_100_000)});
    for text in ["self.s.split('')", "self.s.replace('', '123456789')", "lists.range(999000)"] {
        let program = Program::compile(text).unwrap();
        let evaluate = || {
            assert!(program.evaluate(vec![("self", Val::of(&object, None))], &mut Budget::default()).is_err())
        };
        assert!(crate::allocator::peak(evaluate) < 1 << 20, "{text}");
    }
}
