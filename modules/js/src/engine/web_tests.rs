//! Dates, locales and the larger globals of the web, in the real engine. What `check` expects is what Node.js gives with
//! `TZ=Europe/Berlin`.

use super::tests::{LIMITS, console_in, evaluate};

const HELPERS: &str = "
    globalThis.HASHES = ['SHA-1', 'SHA-256', 'SHA-384', 'SHA-512'];
    globalThis.bytes = (text) => new TextEncoder().encode(text);
    globalThis.hex = (buffer) => buffer.byteLength + ':' + new DataView(buffer).getBigUint64(0).toString(16);
    globalThis.all = (buffer) => new Uint8Array(buffer).toHex();
    globalThis.key = (hash, usages = ['sign', 'verify']) =>
        crypto.subtle.importKey('raw', bytes('key'.repeat(30)), { name: 'HMAC', hash }, false, usages);
    globalThis.thrown = (work) => { try { work(); } catch (error) { return error.name; } };
    globalThis.entries = (data) => Promise.all([...data].map(async ([name, value]) =>
        [name, value.name ? [value.name, value.type, await value.text()] : value]));
    globalThis.form = (type, body) => new Response(body, { headers: { 'content-type': type } }).formData().then(entries);
    0";

fn check(cases: &[(&str, &str)]) {
    let mut script = console_in(Some("Europe/Berlin"), super::Limits { heap_bytes: 8 << 20, ..LIMITS });
    evaluate(&mut script, HELPERS).unwrap();
    for (code, expected) in cases {
        assert_eq!(evaluate(&mut script, code).as_deref(), Ok(*expected), "{code}");
    }
}

#[test]
fn local_dates_follow_the_zone_through_its_changes() {
    check(&[
        (
            "const d = new Date('2026-07-01T22:30Z'); [d.getDate(), d.getDay(), d.getHours(),
             d.getTimezoneOffset(), d.getYear()]",
            "[2,4,0,-120,126]",
        ),
        (
            "[new Date(2026, 2, 29, 1, 30), new Date(2026, 2, 29, 2, 30), new Date(2026, 2, 29, 3)]",
            r#"["2026-03-29T00:30:00.000Z","2026-03-29T01:30:00.000Z","2026-03-29T01:00:00.000Z"]"#,
        ),
        (
            "[new Date(2026, 9, 25, 1, 30), new Date(2026, 9, 25, 2, 30), new Date(2026, 9, 25, 3)]",
            r#"["2026-10-24T23:30:00.000Z","2026-10-25T00:30:00.000Z","2026-10-25T02:00:00.000Z"]"#,
        ),
        (
            "const d = new Date(2026, 2, 28, 12); d.setDate(29); [new Date(d), d.setHours(0, 0, 0, 0), d.setYear(99)]",
            r#"["2026-03-29T10:00:00.000Z",1774738800000,922658400000]"#,
        ),
        (
            "['2026-07-01', '2026-07-01T12:00', '2026-07-01T12:00:00.5Z', '2026-07-01T12:00-03:00'].map(Date.parse)",
            "[1782864000000,1782900000000,1782907200500,1782918000000]",
        ),
        (
            "['2026-07-01 12:00', '7/1/2026', 'July 1, 2026 12:00 EST', 'Jul 1 2026 12:00 GMT+0300',
             ''].map(Date.parse)",
            "[1782900000000,1782856800000,1782925200000,1782896400000,null]",
        ),
        (
            "const d = new Date(17e11); [d.toDateString(), d.toTimeString().slice(0, 17),
             +new Date(`${d}`), +new Date(d)]",
            r#"["Tue Nov 14 2023","23:13:20 GMT+0100",1700000000000,1700000000000]"#,
        ),
        (
            "const d = new Date(NaN); [`${d}`, d.getHours(), d.setHours(1), d.setFullYear(2026), new Date(1e9, 1)]",
            r#"["Invalid Date",null,null,1767222000000,null]"#,
        ),
        (
            "class D extends Date {} [new D(2026, 0) instanceof D, new Date().constructor === Date, typeof Date()]",
            r#"[true,true,"string"]"#,
        ),
        (
            "[new Date({ toString: () => '2026-07-01T12:00' }), new Date({ valueOf: () => 5 }), new Date(null)]",
            r#"["2026-07-01T10:00:00.000Z","1970-01-01T00:00:00.005Z","1970-01-01T00:00:00.000Z"]"#,
        ),
        ("new Date(1890, 0).toISOString()", r#""1889-12-31T23:06:32.000Z""#),
    ]);
}

#[test]
fn locales_and_their_options_are_honoured() {
    check(&[
        (
            "['en-US', 'en-GB', 'en-CA', 'de-DE', 'sv-SE'].map((tag) => new Date(1782907200000).toLocaleString(tag))",
            r#"["7/1/2026, 2:00:00 PM","01/07/2026, 14:00:00","2026-07-01, 2:00:00 p.m.","1.7.2026, 14:00:00","2026-07-01 14:00:00"]"#,
        ),
        (
            "new Date(1782907200000).toLocaleTimeString('en-GB', { timeZone: 'Asia/Kolkata', hour12: false })",
            r#""17:30:00""#,
        ),
        (
            "new Date(0).toLocaleString('en', { timeZone: 'America/New_York', hour: 'numeric', hourCycle: 'h23' })",
            r#""19""#,
        ),
        (
            "new Date(0).toLocaleDateString('en', { weekday: 'short', month: 'long', day: 'numeric',
             year: 'numeric' })",
            r#""Thu, January 1, 1970""#,
        ),
        (
            "[(1.005).toLocaleString('en', { maximumFractionDigits: 2 }), [-1234.5, 10n ** 6n].toLocaleString('de')]",
            r#"["1.01","-1.234,5,1.000.000"]"#,
        ),
        ("['a'.localeCompare('b', 'en'), 'ß'.toLocaleUpperCase('de')]", r#"[-1,"SS"]"#),
    ]);
}

#[test]
fn crypto_makes_ids_digests_and_signatures() {
    check(&[
        (
            r"/^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/.test(crypto.randomUUID())",
            "true",
        ),
        (
            "const a = new Uint32Array(6); crypto.getRandomValues(a.subarray(1, 5)); [a[0], new Set(a).size > 3, a[5]]",
            "[0,true,0]",
        ),
        (
            "Promise.all(HASHES.map((name) => crypto.subtle.digest(name, bytes('abc')).then(hex)))",
            r#"["20:a9993e364706816a","32:ba7816bf8f01cfea","48:cb00753f45a35e8b","64:ddaf35a193617aba"]"#,
        ),
        (
            "Promise.all(HASHES.map(async (name) => hex(await crypto.subtle.sign('HMAC', await key(name),
             bytes('abc')))))",
            r#"["20:98373d99ececf695","32:203c44fcaa858409","48:df7d676ba10ee95a","64:67016e1b6428730b"]"#,
        ),
        (
            "key('sha-256').then(async (k) => { const s = await crypto.subtle.sign('HMAC', k, bytes('a'));
             return Promise.all([[s, 'a'], [s, 'b'], [s.slice(1), 'a']].map(([s, text]) =>
             crypto.subtle.verify('HMAC', k, s, bytes(text)))); })",
            "[true,false,false]",
        ),
        (
            "Promise.all([crypto.subtle.digest('MD5', bytes('')), key('SHA-1', ['verify']).then((k) =>
             crypto.subtle.sign('HMAC', k, bytes(''))), key('SHA-1', [])].map((result) =>
             result.catch((error) => error.name)))",
            r#"["NotSupportedError","InvalidAccessError","SyntaxError"]"#,
        ),
        (
            "[new Float32Array(1), new Uint8Array(65537)].map((array) => thrown(() => crypto.getRandomValues(array)))",
            r#"["TypeMismatchError","QuotaExceededError"]"#,
        ),
    ]);
}

#[test]
fn crypto_derives_keys_and_encrypts() {
    check(&[
        (
            "crypto.subtle.importKey('raw', bytes('password'), 'PBKDF2', false, ['deriveBits']).then((key) =>
             crypto.subtle.deriveBits({ name: 'PBKDF2', hash: 'SHA-1', salt: bytes('salt'), iterations: 10001 }, key, 200)).then(all)",
            r#""450facd14decfafbd72467f46497de55bc03c3614c9ae31c8f""#,
        ),
        (
            "crypto.subtle.importKey('raw', bytes('secret'), 'HKDF', false, ['deriveBits']).then((key) =>
             crypto.subtle.deriveBits({ name: 'HKDF', hash: 'SHA-256', salt: bytes('salt'), info: bytes('info') }, key, 288)).then(all)",
            r#""f6d2fcc47cb939deafe3853a1e641a27e6924aff7a63d09cb04ccfffbe4776efdda39ae3""#,
        ),
        (
            "Promise.all([[16, 12], [32, 16]].map(async ([size, nonce]) => {
                const key = await crypto.subtle.importKey('raw', new Uint8Array(size), 'AES-GCM', false, ['encrypt', 'decrypt']);
                const how = { name: 'AES-GCM', iv: new Uint8Array(nonce), additionalData: bytes('a') };
                const sealed = await crypto.subtle.encrypt(how, key, bytes('abc'));
                const forged = crypto.subtle.decrypt({ ...how, additionalData: bytes('b') }, key, sealed).catch((error) => error.name);
                return [all(sealed), all(await crypto.subtle.decrypt(how, key, sealed)), await forged];
             }))",
            r#"[["62eab9e57a64289ed55719bc1437aac4f1c350","616263","OperationError"],["be31a3b418873fde1ee0349735d62ff3da84df","616263","OperationError"]]"#,
        ),
    ]);
}

#[test]
fn crypto_reads_the_keys_and_verifies_the_signatures_of_node() {
    let ecdsa = "(async () => {
        const [pkcs8, spki, signature] = [
            'MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgfe3MGhsZOEGDLfqvUAI43jRvP3odJ7uquCZVtRcw9E2hRANCAAThMBEVsqLeQ5/UgZprHJqkKlepkQCI+EdpSyAGSNVIqZSHwLjFuuCOCYGwyA5DrTzS4RFc7O4eQF/CNPkz99VS',
            'MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE4TARFbKi3kOf1IGaaxyapCpXqZEAiPhHaUsgBkjVSKmUh8C4xbrgjgmBsMgOQ6080uERXOzuHkBfwjT5M/fVUg==',
            'V9e4qdRkEUSLmlIOpYqMdDDi9ptTCUXiNFLXWs68ePGbPwe+Hoh78UgziIUS3XWQlfae1wDVbXf/f/WYxcq05g==',
        ].map((text) => Uint8Array.fromBase64(text));
        const how = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' }, { subtle } = crypto;
        const secret = await subtle.importKey('pkcs8', pkcs8, how, true, ['sign']);
        const known = await subtle.importKey('spki', spki, how, true, ['verify']);
        const again = await subtle.importKey('jwk', await subtle.exportKey('jwk', secret), how, true, ['sign']);
        const own = await subtle.sign(how, again, bytes('abc'));
        return Promise.all([
            ...[[signature, 'abc'], [signature, 'abd'], [own, 'abc']].map(([given, text]) => subtle.verify(how, known, given, bytes(text))),
            all(await subtle.exportKey('pkcs8', again)) === all(pkcs8),
            all(await subtle.exportKey('spki', known)) === all(spki),
        ]);
    })()";
    let generated = "(async () => {
        const how = { name: 'ECDSA', namedCurve: 'P-384', hash: 'SHA-384' }, { subtle } = crypto;
        const { publicKey, privateKey } = await subtle.generateKey(how, false, ['sign', 'verify']);
        const known = await subtle.importKey('jwk', await subtle.exportKey('jwk', publicKey), how, false, ['verify']);
        const signature = await subtle.sign(how, privateKey, bytes('a'));
        return [await subtle.verify(how, known, signature, bytes('a')), await subtle.exportKey('jwk', privateKey).catch((error) => error.name)];
    })()";
    let rsa = "(async () => {
        const [spki, ...signatures] = [
            'MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQDovVNfznVDtcjCZA6qGOgezsUqq/aTNCkNmEpvzgHtr0XfG5inSW5ob9dWzGh/ZbMMYDyYRkvFt+k7so43S4tSEMkFihe8Qq0J8EMsU0xBKf2OPel0T1RfQRjW/sFVaS4j4KsJ05CsqbEjmTJmm6f2N2uPMjNThx6XvY9Ui+KDDQIDAQAB',
            'hvWPHzA7IbU48qxKXxSuKR8PC2RL146sJBAtFQ74+vY5fKgONZa67+tmg9IPo225mPI79HfcHXjgJqqxzwI+ePUisOPQgWQUDL6nielImqTQqk7sBLIfIC/XYGQp/x5VWonbb/Ru4BJBNw62t24mJcDq46S6OzBnNmEaf6BP1hc=',
            'x9m/aZ/gR5lpnVNTVSj1JGDje8LAJt9dRAlQU/IwSmMKfU3es0/53xgYF/f4Yh5AddfR4S6rTf9Cc8+x0Y8usb0yuRJB0vly4yGvzUckQ4XkBuZMLXOBXPcIW12dpYBVnOd8BgLM7YnL3QtWXSMWzs/qo4JmojFPHqPdkoGEyEE=',
        ].map((text) => Uint8Array.fromBase64(text));
        const { subtle } = crypto, results = [];
        for (const name of ['RSASSA-PKCS1-v1_5', 'RSA-PSS']) {
            const how = { name, hash: 'SHA-256', saltLength: 20 };
            const jwk = await subtle.exportKey('jwk', await subtle.importKey('spki', spki, how, true, ['verify']));
            const key = await subtle.importKey('jwk', jwk, how, true, ['verify']);
            for (const signature of signatures) results.push(await subtle.verify(how, key, signature, bytes('abc')));
            results.push(all(await subtle.exportKey('spki', key)) === all(spki));
        }
        return results;
    })()";
    check(&[
        (ecdsa, "[true,false,true,true,true]"),
        (generated, r#"[true,"InvalidAccessError"]"#),
        (rsa, "[true,false,true,false,true,true]"),
    ]);
}

#[test]
fn bodies_are_streams_that_can_be_read_once() {
    check(&[
        (
            "const a = new Response('é'), b = new Response(a.body), c = b.clone();
             Promise.all([b.text(), c.text(), a.text().catch((error) => error.name), a.bodyUsed])",
            r#"["é","é","TypeError",true]"#,
        ),
        (
            "const a = new Response(ReadableStream.from([bytes('a'), bytes('b')])), b = a.clone();
             Promise.all([a.text(), Array.fromAsync(b.body, all)])",
            r#"["ab",["61","62"]]"#,
        ),
        ("new Response(ReadableStream.from(['a'])).text().catch((error) => error.name)", r#""TypeError""#),
        (
            "Promise.all(['gzip', 'deflate', 'deflate-raw'].map(async (format) => {
                const packed = await new Response(new Blob(['é'.repeat(5e4)]).stream().pipeThrough(new CompressionStream(format))).bytes();
                const unpack = (input) => Array.fromAsync(new Blob([input]).stream()
                    .pipeThrough(new DecompressionStream(format)).pipeThrough(new TextDecoderStream()));
                return [(await unpack(packed)).join('') === 'é'.repeat(5e4), await unpack(packed.slice(0, -3)).catch((error) => error.name)];
             }))",
            r#"[[true,"TypeError"],[true,"TypeError"],[true,"TypeError"]]"#,
        ),
    ]);
}

#[test]
fn a_clone_keeps_types_and_cycles() {
    check(&[
        (
            "const a = { m: new Map([[1, new Set([2])]]), d: new Date(5), r: /a/g }; a.a = a;
             const b = structuredClone(a); [b !== a, b.a === b, [...b.m.get(1)], b.d, `${b.r}`,
             b.m !== a.m]",
            r#"[true,true,[2],"1970-01-01T00:00:00.005Z","/a/g",true]"#,
        ),
        (
            "const a = Uint16Array.of(1, 2, 3), [b, c] = structuredClone([a.subarray(1),
             new DataView(a.buffer)]); a[1] = 0; [[...b], b.buffer === c.buffer]",
            "[[2,3],true]",
        ),
        (
            "const e = structuredClone(new RangeError('a', { cause: [1] })); [e instanceof RangeError,
             e.message, e.cause]",
            r#"[true,"a",[1]]"#,
        ),
        (
            "const a = new ArrayBuffer(2); [structuredClone(a, { transfer: [a] }).byteLength, a.byteLength]",
            "[2,0]",
        ),
        (
            r#"[structuredClone(JSON.parse('{"__proto__":1}')), 1 in structuredClone([0, , 2])]"#,
            r#"[{"__proto__":1},false]"#,
        ),
        (
            "[() => {}, Symbol(), new WeakMap(), Promise.resolve()].map((value) => thrown(() =>
             structuredClone({ value })))",
            r#"["DataCloneError","DataCloneError","DataCloneError","DataCloneError"]"#,
        ),
        ("let list; for (let n = 0; n < 600; n++) list = { list, n }; structuredClone(list).list.n", "598"),
    ]);
}

#[test]
fn forms_are_read_and_written_in_both_encodings() {
    check(&[
        (
            "form('application/x-www-form-urlencoded; charset=UTF-8', 'a=1+%C3%A9&a=2&b')",
            r#"[["a","1 é"],["a","2"],["b",""]]"#,
        ),
        (
            r#"const f = new FormData(); f.append('a"\n', 'é\n'); f.append('b', 1); f.set('b', 2);
             f.append('c', new Blob([Uint8Array.of(13, 10, 45, 45)], { type: 'a/b' }), 'x.bin');
             new Request('http://a/', { method: 'POST', body: f }).formData().then(entries)"#,
            r#"[["a\"\r\n","é\r\n"],["b","2"],["c",["x.bin","a/b","\r\n--"]]]"#,
        ),
        (
            r#"form('Multipart/Form-Data; boundary="b 1"',
             '--b 1\r\ncontent-disposition: form-data; name="f"; filename="a;b"\r\n\r\n\r\n--b 1--\r\n')"#,
            r#"[["f",["a;b","text/plain",""]]]"#,
        ),
        (
            r#"Promise.all([['text/plain', 'a=1'], ['multipart/form-data', ''],
             ['multipart/form-data; boundary=b', '--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1']]
             .map((body) => form(...body).catch((error) => error.name)))"#,
            r#"["TypeError","TypeError","TypeError"]"#,
        ),
        (
            "new Response(new Blob(['ab', new Blob(['é'])], { type: 'A/B' }).slice(1, 4,
             'c/d')).blob().then(async (blob) => [blob.size, blob.type, await blob.text()])",
            r#"[3,"c/d","bé"]"#,
        ),
    ]);
}

#[test]
fn without_arguments_the_formats_are_the_engines() {
    let code = "const d = new Date(1782907200000); [d.toLocaleString(), `${d}`, (1234.5).toLocaleString(), [1n, null].toLocaleString()]";
    for (zone, expected) in [
        (None, r#"["07/01/2026, 12:00:00 PM","Wed Jul 01 2026 12:00:00 GMT+0000","1234.5","1,"]"#),
        (Some("NST3:30"), r#"["07/01/2026, 08:30:00 AM","Wed Jul 01 2026 08:30:00 GMT-0330","1234.5","1,"]"#),
    ] {
        assert_eq!(evaluate(&mut console_in(zone, LIMITS), code).unwrap(), expected);
    }
}

#[test]
fn what_cannot_be_done_throws() {
    let mut script = console_in(Some("Europe/Berln"), LIMITS);
    for (code, expected) in [
        ("new Date().getHours()", "invalid TZ"),
        ("new Date(2026, 0)", "invalid TZ"),
        ("new Date().toLocaleString()", "invalid TZ"),
        ("new Date().toLocaleString('en', { timeZone: 'Mars' })", "RangeError: unknown time zone"),
        ("new Date().toLocaleString('ja-JP')", "RangeError: the locale \"ja-JP\""),
        ("new Date().toLocaleString('en', { timeZoneName: 'short' })", "RangeError: the option timeZoneName"),
        ("new Date().toLocaleString('de', { timeZone: 'UTC', month: 'long' })", "RangeError: the name of"),
        ("[1].toLocaleString('en', { style: 'percent' })", "RangeError: the option style"),
        ("'a2'.localeCompare('a10', undefined, { numeric: true })", "RangeError: the option numeric"),
        ("'i'.toLocaleUpperCase('tr')", "RangeError"),
        ("new Intl.DateTimeFormat()", "ReferenceError"),
        ("crypto.subtle.wrapKey()", "NotSupportedError"),
        ("crypto.subtle.importKey('raw', new Uint8Array(16), 'AES-CBC', false, [])", "NotSupportedError"),
        ("structuredClone(new Headers())", "DataCloneError"),
    ] {
        let error = evaluate(&mut script, code).unwrap_err();
        assert!(error.contains(expected), "{code}: {error}");
    }
    let in_utc = evaluate(&mut script, "new Date('2026-07-01T12:00Z')");
    assert_eq!(in_utc.unwrap(), "\"2026-07-01T12:00:00.000Z\"");
}

#[test]
fn the_console_asserts_counts_and_draws_tables() {
    let code = "for (const level of ['log', 'warn', 'error']) console[level] = (text) => kept.push(`${level} ${text}`);
        console.assert(true, 'a'); console.assert(false, '%i%c b', 1.5, 'color: red');
        console.count(); console.count(); console.countReset(); console.count(); console.timeEnd('t');
        console.table([{ a: 1 }, { b: 'x' }]); console.trace('here'); kept.join('\\n')";
    let expected = r#""error Assertion failed: 1 b\nlog default: 1\nlog default: 2\nlog default: 1\nwarn the timer \"t\" does not exist\nlog (index) | a | b\n0       | 1 |\n1       |   | \"x\"\nlog Trace: here\n    main.js:3"#;
    let output = evaluate(&mut console_in(None, LIMITS), code).unwrap();
    assert!(output.starts_with(expected), "{output}");
}
