//! Adds the fields of `added-fields.txt` to the messages of k8s-pb, which lags behind Kubernetes.

use crate::error::Error;
use crate::join::plain;
use crate::protobuf::{Field, Kind, Message, Origin, Shape};

const SCALARS: &[&str] = &["bool", "bytes", "double", "int32", "int64", "string"];

/// Adds the listed messages and fields.
pub(crate) fn add(text: &str, messages: &mut Vec<Message>) -> Result<(), Error> {
    let mut current = None;
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let fail = |what: &str| Error::Shape(format!("added-fields.txt: {:?}: {what}", line.trim()));
        if !line.starts_with(' ') {
            current = Some(find_or_add(line, messages).map_err(fail)?);
            continue;
        }
        let message = current.and_then(|index| messages.get_mut(index));
        let message = message.ok_or_else(|| fail("the field belongs to no message"))?;
        add_field(line, message).map_err(fail)?;
    }
    Ok(())
}

/// Returns the index of the message that a line names.
fn find_or_add(line: &str, messages: &mut Vec<Message>) -> Result<usize, &'static str> {
    let mut words = line.split_whitespace();
    let full_name = words.next().unwrap_or_default();
    let (package, name) = full_name.rsplit_once('.').ok_or("expected the full name of a message")?;
    // prost changes the case of acronyms.
    let known = messages.iter().position(|message| message.full_name().eq_ignore_ascii_case(full_name));
    if let Some(index) = known {
        return Ok(index);
    }
    messages.push(Message {
        package: package.to_owned(),
        name: name.to_owned(),
        docs: words.map(str::to_owned).collect(),
        fields: Vec::new(),
        origin: Origin::Added,
    });
    Ok(messages.len() - 1)
}

fn add_field(line: &str, message: &mut Message) -> Result<(), &'static str> {
    let mut words = line.split_whitespace();
    let (Some(name), Some(tag), Some(ty)) = (words.next(), words.next(), words.next()) else {
        return Err("expected a name, a tag and a type");
    };
    let tag = tag.parse().map_err(|_| "the tag is not a number")?;
    if message.fields.iter().any(|field| plain(&field.name) == plain(name)) {
        return Err("the message has this field already; remove the line");
    }
    if message.fields.iter().any(|field| field.tag == tag) {
        return Err("another field of the message has this tag");
    }
    let (shape, kind) = read_type(ty, &message.package);
    let docs = words.map(str::to_owned).collect();
    message.fields.push(Field { name: name.to_owned(), tag, shape, kind, docs });
    Ok(())
}

fn read_type(ty: &str, package: &str) -> (Shape, Kind) {
    let (shape, element) = if let Some(element) = ty.strip_prefix("[]") {
        (Shape::List, element)
    } else if let Some(element) = ty.strip_prefix("map:") {
        (Shape::Map, element)
    } else {
        (Shape::One, ty)
    };
    let kind = if SCALARS.contains(&element) {
        Kind::Scalar(element.to_owned())
    } else if element.starts_with('.') {
        Kind::Message(format!("{package}{element}"))
    } else {
        Kind::Message(element.to_owned())
    };
    (shape, kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages() -> Vec<Message> {
        let mut messages = Vec::new();
        add("api.x.v1.HttpAction\n  host_ip 1 string\n", &mut messages).unwrap();
        messages
    }

    #[test]
    fn fields_join_the_message_despite_the_case_of_acronyms() {
        let mut messages = messages();
        add("api.x.v1.HTTPAction\n  ports 2 [].Port +listType=atomic\n", &mut messages).unwrap();
        assert_eq!(messages.len(), 1);
        let ports = &messages[0].fields[1];
        assert_eq!((ports.name.as_str(), ports.tag, ports.shape), ("ports", 2, Shape::List));
        assert!(matches!(&ports.kind, Kind::Message(name) if name == "api.x.v1.Port"));
        assert_eq!(ports.docs, ["+listType=atomic"]);
    }

    #[test]
    fn known_fields_and_reused_tags_are_refused() {
        for (field, expected) in [
            ("hostIP 2 string", "the message has this field already"),
            ("port 1 int32", "another field of the message has this tag"),
            ("port int32", "expected a name, a tag and a type"),
        ] {
            let error = add(&format!("api.x.v1.HTTPAction\n  {field}\n"), &mut messages()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
