//! Processors, from their sections to their readings.

use crate::config::tests::config;
use crate::format::line;

const OUTPUT: &str = "[[outputs.influxdb]]\nurls = ['http://db']\n";

fn process(sections: &str, line: &str) -> Option<String> {
    let mut config = config(&format!("{OUTPUT}{sections}")).unwrap();
    assert_eq!(config.warnings, [""; 0]);
    config.processors.before_aggregators(line::reading(line)).as_ref().map(line::text)
}

#[test]
fn each_processor_changes_what_it_names() {
    for (sections, line, expected) in [
        (
            "[[processors.scale]]\nscaling = [{fields = ['l*'], input_minimum = 0, input_maximum = 27648.0, \
             output_minimum = 0.0, output_maximum = 100.0}, {fields = ['t', 'u'], factor = 10, offset = -1}]",
            r#"m level=13824i,t="2.5",label="x",u=1e308,v=1 5"#,
            r#"m level=50,t=24,label="x",v=1 5"#,
        ),
        (
            "[[processors.rename]]\nreplace = [{measurement = 'm', dest = 'n'}, {tag = 'a', dest = 'b'}, \
             {field = 'x', dest = 'y'}, {field = 'y', dest = 'z'}]",
            "m,a=1 x=1,z=2 5",
            "n,b=1 z=1 5",
        ),
        (
            "[[processors.override]]\nname_override = 'n'\nname_suffix = '_s'\ntags = {a = '2', b = '3'}",
            "m,a=1 x=1 5",
            "n_s,a=2,b=3 x=1 5",
        ),
        ("[[processors.pivot]]\ntag_key = 'a'\nvalue_key = 'x'", "m,a=power x=1 5", "m power=1 5"),
        ("[[processors.pivot]]\ntag_key = 'a'\nvalue_key = 'x'", "m,a=power y=1 5", "m,a=power y=1 5"),
        (
            "[[processors.enum]]\nmapping = [{field = 's', dest = 'code', value_mappings = {on = 1}}, \
             {fields = ['code', 'n?'], tags = ['a'], default = 0.5, value_mappings = {1 = true}}]",
            r#"m,a=1 s="on",n1=1,n2=2 5"#,
            r#"m,a=true s="on",code=1i,n1=true,n2=0.5 5"#,
        ),
        (
            "[[processors.converter]]\nfields = {integer = ['i*'], unsigned = ['u'], boolean = ['b'], \
             string = ['s'], float = ['i3'], base64_ieee_float32 = ['f']}",
            r#"m i1=2.5,i2="0x10",i3=true,i4="x",i5="9007199254740993",u=-1,b=2,s=1.5,f="P8AAAA==" 5"#,
            r#"m i1=3i,i2=16i,i3=1,i5=9007199254740993i,u=0u,b=true,s="1.5",f=1.5 5"#,
        ),
        (
            "[[processors.converter]]\ntags = {measurement = ['a'], float = ['b']}\n\
             fields = {tag = ['id'], timestamp = ['t*'], timestamp_format = 'unix_ms'}",
            r#"m,a=n,b=2 id=7,t1=3,t2="x" 5"#,
            r#"n,id=7 t2="x",b=2 3000000"#,
        ),
    ] {
        assert_eq!(process(sections, line).unwrap(), expected);
    }
}

#[test]
fn processors_without_an_order_run_first_and_as_they_are_written() {
    let suffix =
        |text: &str, order: &str| format!("[[processors.override]]\nname_suffix = '{text}'\n{order}\n");
    let rename = "[[processors.rename]]\nreplace = [{measurement = 'ma', dest = 'n'}]\n";
    let sections =
        [suffix("d", "order = 2"), suffix("a", ""), rename.into(), suffix("c", "order = 1"), suffix("b", "")];
    assert_eq!(process(&sections.concat(), "m x=1 5").unwrap(), "nbcd x=1 5");
}

#[test]
fn a_reading_that_is_not_selected_passes_unchanged() {
    let sections = "[[processors.override]]\nname_prefix = 'p'\nnamepass = ['m']\nfieldexclude = ['y']";
    assert_eq!(process(sections, "n y=1 5").unwrap(), "n y=1 5");
    assert_eq!(process(sections, "m x=1,y=1 5").unwrap(), "pm x=1 5");
    assert_eq!(process(sections, "m y=1 5"), None);
}

#[test]
fn a_section_that_cannot_run_is_named_and_the_others_run() {
    for (section, expected) in [
        ("[[processors.starlark]]", "a.conf:3: processors.starlark is not supported: let a script"),
        ("[[aggregators.minmax]]", "a.conf:3: aggregators.minmax is not supported: let a script"),
        ("[[processor.scale]]", "a.conf:3: processor is not a known section"),
        ("[[processors.scale]]\nscaling = [{fields = ['a']}]", "a.conf:4: scaling needs either"),
        (
            "[[processors.rename]]\nmetricpass = 'true'",
            "a.conf:4: metricpass is not supported, in processors.rename",
        ),
        ("[[processors.enum]]\nmaping = []", "a.conf:4: maping is not a known key here"),
    ] {
        let config = config(&format!("{OUTPUT}{section}\n[[processors.override]]")).unwrap();
        let skipped = config.skipped.unwrap();
        assert!(skipped.starts_with(expected), "{skipped}");
        assert_eq!(config.processors.list.len(), 1);
        assert_eq!(config.processors.is_incomplete, !section.contains("aggregators"), "{section}");
    }
}
