//! Fuzz tests of what a server sends: chunks, their security, the headers of responses, and values.

use opcua_types::{DataValue, ExpandedNodeId, Guid, LocalizedText, QualifiedName, Variant};

use super::*;
use crate::pki::fixtures;
use crate::ua::{Mode, POLICIES};

/// A channel with a token. The two ends differ only in the order of their nonces.
fn end(security: Option<&Security>, [own, other]: [u8; 2]) -> Channel {
    let mut channel = Channel::new(security.cloned());
    channel.add_token(7, 1, &[own; 32], &[other; 32]).unwrap();
    channel
}

/// The chunks, and the error that follows them.
fn chunks(pieces: &[&[u8]]) -> (Vec<Vec<u8>>, Option<Error>) {
    let mut received = Vec::new();
    let mut all = Vec::new();
    for piece in pieces {
        received.extend_from_slice(piece);
        while let Some(taken) = take_chunk(&mut received).transpose() {
            match taken {
                Ok(chunk) => all.push(chunk),
                Err(error) => return (all, Some(error)),
            }
        }
        assert!(received.len() <= MAX_CHUNK_BYTES);
    }
    (all, None)
}

#[test]
fn chunks_are_the_same_wherever_the_stream_is_cut() {
    let mut server = end(None, [2, 1]);
    let seeds = [
        server.seal_opening(1, b"token").unwrap(),
        server.seal(*b"MSG", 2, &[9; 50], 100).unwrap().concat(),
        b"ACKF\x0c\0\0\0\0\0\0\0ERRF\x12\0\0\0\0\0\x13\x80\x02\0\0\0no".to_vec(),
    ];
    sampan_fuzz::run(&seeds, 2000, |input, random| {
        sampan_fuzz::within_memory((16 << 10) + 8 * input.len(), || {
            let whole = chunks(&[input]);
            assert_eq!(chunks(&random.cut(input)), whole);
            assert!(input.starts_with(&whole.0.concat()));
            let mut client = end(None, [1, 2]);
            for chunk in whole.0 {
                for part in
                    [client.unseal_opening(&chunk), client.unseal(chunk.clone())].into_iter().flatten()
                {
                    assert!(chunk.ends_with(&part.body));
                }
            }
        });
    });
}

#[test]
fn a_changed_signed_chunk_is_refused_and_leaves_the_channel_as_it_was() {
    let local = Rc::new(fixtures::client());
    let mut all = Vec::new();
    for policy in POLICIES.into_iter().filter_map(|(_, policy)| policy) {
        for mode in [Mode::Sign, Mode::SignAndEncrypt] {
            let security = Security { policy, mode, local: local.clone(), remote: local.certificate.clone() };
            all.push((end(Some(&security), [2, 1]), end(Some(&security), [1, 2])));
        }
    }
    sampan_fuzz::run(&[b"the body of a response"], 300, |body, random| {
        let index = random.below(all.len());
        let (server, client) = &mut all[index];
        let body = &body[..body.len().min(100)];
        for chunk in server.seal(*b"MSG", 5, body, 8192).unwrap() {
            let changed = random.mutate(&[&chunk]);
            assert!(changed == chunk || client.unseal(changed).is_err());
            assert_eq!(client.unseal(chunk), Ok(Part { request: 5, body: body.into() }));
        }
    });
}

#[test]
fn the_header_of_a_response_is_removed_or_refused() {
    let start = [&b"\x01\0\x7a\x02"[..], &[0; 16]].concat();
    let seeds = [
        [&start, &b"\0\xff\xff\xff\xff\0\0\0body"[..]].concat(),
        [
            &start,
            &b"\x71\x01\0\0\0\x01\0\0\0a\0\0\0\0\x40\0\x01\0\0\0\x01\0\0\0b\0\x01\x01\x01\0\0\0cbody"[..],
        ]
        .concat(),
    ];
    for seed in &seeds {
        assert_eq!(strip_header(seed.clone(), 634).unwrap(), b"body");
    }
    sampan_fuzz::run(&seeds, 3000, |input, _| {
        sampan_fuzz::within_memory((256 << 10) + input.len(), || {
            if let Ok(body) = strip_header(input.to_vec(), 634) {
                assert!(input.ends_with(&body) && body.len() < input.len());
            }
        });
    });
}

#[test]
fn a_sample_takes_bounded_memory_and_needs_exactly_its_own_bytes() {
    let values: [Variant; 9] = [
        1.5_f64.into(),
        vec![1_i32, 2, 3].into(),
        vec!["a".to_owned(), "b".to_owned()].into(),
        ByteString::from(&[1_u8, 2]).into(),
        LocalizedText::new("de", "an").into(),
        QualifiedName::new(1, "name").into(),
        NodeId::new(2, "node").into(),
        ExpandedNodeId::new(NodeId::new(2, Guid::null())).into(),
        Variant::Variant(Box::new(true.into())),
    ];
    let sample =
        |value| DataValue { value: Some(value), source_timestamp: Some(10.into()), ..DataValue::default() };
    let mut seeds = values.map(|value| sample(value).encode_to_vec(&context())).to_vec();
    // A matrix of variants: a nested sample, and diagnostics.
    seeds.push(b"\x01\xd8\x02\0\0\0\x17\x01\x01\x01\x19\x40\0\x02\0\0\0\x01\0\0\0\x02\0\0\0".to_vec());
    sampan_fuzz::run(&seeds, 3000, |input, random| {
        sampan_fuzz::within_memory((256 << 10) + 128 * input.len(), || {
            let mut reader = Reader::new(input);
            let Ok(sample) = reader.sample() else { return };
            let own = &input[..input.len() - reader.rest().len()];
            // NaN differs from itself, but its text does not.
            assert_eq!(format!("{:?}", Reader::new(own).sample().unwrap()), format!("{sample:?}"));
            assert!(Reader::new(&own[..random.below(own.len())]).sample().is_err());
        });
    });
}
