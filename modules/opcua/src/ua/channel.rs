//! The secure channel (part 6 of the standard, section 6.7): it turns requests into signed and encrypted chunks, and
//! checks the server's chunks. It does no I/O.

use std::collections::VecDeque;
use std::rc::Rc;

use opcua_types::MessageSecurityMode;
use rsa::traits::PublicKeyParts as _;

use super::policy::{self, BLOCK_BYTES, Keys, check_failed};
use super::reader::Reader;
use super::{Error, Mode, Policy, Result};
use crate::pki::{Certificate, Identity};

/// The bytes of a chunk's type and size.
pub(super) const HEADER_BYTES: usize = 8;
/// The bytes before the encrypted part of a symmetric chunk.
const CLEAR_BYTES: usize = 16;
/// An upper bound of what a symmetric chunk has beside its body: headers, padding and signature.
const OVERHEAD_BYTES: usize = 80;
/// The most encrypted bytes of a response that opens the channel. Each block costs an operation with the private key.
const MAX_OPENING_BYTES: usize = 4096;
/// A server may go on with a former token until it sees the new one in use.
const MAX_TOKENS: usize = 4;
/// Above this size of a key, the padding's length has two bytes.
const LARGE_KEY_BYTES: usize = 256;
/// Sequence numbers may start again within this distance of their largest value.
const WRAP_DISTANCE: u32 = 1024;

#[derive(Clone)]
pub(super) struct Security {
    pub policy: Policy,
    pub mode: Mode,
    pub local: Rc<Identity>,
    pub remote: Certificate,
}

pub(super) struct Channel {
    security: Option<Security>,
    id: u32,
    /// The newest is the last.
    tokens: VecDeque<Token>,
    sent: u32,
    received: u32,
}

struct Token {
    id: u32,
    /// The client's and the server's, unless the policy is None.
    keys: Option<(Keys, Keys)>,
}

/// The checked content of a chunk.
#[derive(Debug, PartialEq)]
pub(super) struct Part {
    pub request: u32,
    pub body: Vec<u8>,
}

/// The start of a chunk of this type, such as `MSGF`, and total size.
pub(super) fn header(kind: [u8; 4], size: usize) -> Vec<u8> {
    [kind, (size as u32).to_le_bytes()].concat()
}

/// How many bytes of a request fit into a chunk of this size.
pub(super) fn body_bytes(chunk_bytes: usize) -> usize {
    chunk_bytes.saturating_sub(OVERHEAD_BYTES).max(1)
}

pub(super) fn put_bytes(buffer: &mut Vec<u8>, bytes: Option<&[u8]>) {
    buffer.extend(bytes.map_or(-1, |bytes| bytes.len() as i32).to_le_bytes());
    buffer.extend(bytes.unwrap_or_default());
}

impl Channel {
    pub fn new(security: Option<Security>) -> Self {
        Self { security, id: 0, tokens: VecDeque::new(), sent: 0, received: 0 }
    }

    pub fn security(&self) -> Option<&Security> {
        self.security.as_ref()
    }

    pub fn is_open(&self) -> bool {
        !self.tokens.is_empty()
    }

    pub fn mode(&self) -> MessageSecurityMode {
        self.security.as_ref().map_or(Mode::None, |security| security.mode).into()
    }

    fn encrypts(&self) -> bool {
        self.mode() == MessageSecurityMode::SignAndEncrypt
    }

    /// Takes up a token that the server has issued. Further requests use it.
    pub fn add_token(
        &mut self,
        channel: u32,
        id: u32,
        client_nonce: &[u8],
        server_nonce: &[u8],
    ) -> Result<()> {
        let mut keys = None;
        if let Some(Security { policy, .. }) = self.security {
            if server_nonce.len() < policy.nonce_bytes() {
                return Err(Error::malformed("the server's nonce is too short"));
            }
            let client = policy.derive_keys(server_nonce, client_nonce)?;
            let server = policy.derive_keys(client_nonce, server_nonce)?;
            keys = Some((client, server));
        }
        if self.tokens.len() == MAX_TOKENS {
            self.tokens.pop_front();
        }
        self.id = channel;
        self.tokens.push_back(Token { id, keys });
        Ok(())
    }

    fn with_sequence_header(&mut self, request: u32, body: &[u8]) -> Vec<u8> {
        self.sent = if self.sent > u32::MAX - WRAP_DISTANCE { 1 } else { self.sent + 1 };
        [&self.sent.to_le_bytes(), &request.to_le_bytes(), body].concat()
    }

    /// The chunk of a request that opens or renews the channel. It is encrypted in both secure modes.
    pub fn seal_opening(&mut self, request: u32, body: &[u8]) -> Result<Vec<u8>> {
        let mut plain = self.with_sequence_header(request, body);
        let security = self.security.as_ref();
        let mut clear = self.id.to_le_bytes().to_vec();
        put_bytes(&mut clear, Some(policy::uri(security.map(|security| security.policy)).as_bytes()));
        put_bytes(&mut clear, security.map(|security| security.local.certificate.der()));
        put_bytes(&mut clear, security.map(|security| security.remote.thumbprint()).as_deref());
        let Some(Security { policy, local, remote, .. }) = security else {
            return Ok([header(*b"OPNF", HEADER_BYTES + clear.len() + plain.len()), clear, plain].concat());
        };
        let block = policy.plain_block_bytes(remote.key());
        pad(&mut plain, block, local.key.size(), remote.key().size() > LARGE_KEY_BYTES);
        let encrypted_bytes = (plain.len() + local.key.size()) / block * remote.key().size();
        let mut chunk = [header(*b"OPNF", HEADER_BYTES + clear.len() + encrypted_bytes), clear].concat();
        let signature = policy.sign(&local.key, &[chunk.as_slice(), &plain].concat())?;
        plain.extend(signature);
        chunk.extend(policy.encrypt(remote.key(), &plain)?);
        Ok(chunk)
    }

    /// The chunks of a request of the type `MSG` or `CLO`, each of at most `chunk_bytes`.
    pub fn seal(
        &mut self,
        kind: [u8; 3],
        request: u32,
        body: &[u8],
        chunk_bytes: usize,
    ) -> Result<Vec<Vec<u8>>> {
        let mut chunks = Vec::new();
        let mut parts = body.chunks(body_bytes(chunk_bytes)).peekable();
        while let Some(part) = parts.next() {
            let [first, second, third] = kind;
            let finality = if parts.peek().is_some() { b'C' } else { b'F' };
            let plain = self.with_sequence_header(request, part);
            chunks.push(self.seal_chunk([first, second, third, finality], plain)?);
        }
        Ok(chunks)
    }

    fn seal_chunk(&self, kind: [u8; 4], mut plain: Vec<u8>) -> Result<Vec<u8>> {
        let token = self.tokens.back().ok_or_else(|| Error::Broken("the channel is not open".into()))?;
        let keys = token.keys.as_ref().map(|(client, _)| client);
        let signature_bytes = keys.map_or(0, Keys::signature_bytes);
        if self.encrypts() {
            pad(&mut plain, BLOCK_BYTES, signature_bytes, false);
        }
        let mut chunk = header(kind, CLEAR_BYTES + plain.len() + signature_bytes);
        chunk.extend(self.id.to_le_bytes());
        chunk.extend(token.id.to_le_bytes());
        chunk.extend(plain);
        if let Some(keys) = keys {
            chunk.extend(keys.sign(&chunk)?);
            if self.encrypts() {
                keys.encrypt(chunk.get_mut(CLEAR_BYTES..).unwrap_or_default())?;
            }
        }
        Ok(chunk)
    }

    /// Checks a chunk of the type `OPN`. Its signature must be that of the trusted certificate, whichever it names.
    pub fn unseal_opening(&mut self, chunk: &[u8]) -> Result<Part> {
        let mut reader = Reader::new(chunk.get(HEADER_BYTES..).unwrap_or_default());
        let _channel: u32 = reader.get()?;
        let _policy = reader.bytes()?;
        let _certificate = reader.bytes()?;
        let _thumbprint = reader.bytes()?;
        let rest = reader.rest();
        let Some(Security { policy, local, remote, .. }) = &self.security else { return self.part(rest) };
        if rest.len() > MAX_OPENING_BYTES {
            return Err(Error::Oversized);
        }
        let clear = chunk.strip_suffix(rest).unwrap_or_default();
        let mut decrypted = policy.decrypt(&local.key, rest)?;
        // The signature is verified in any case, so that the time tells nothing of what was decrypted.
        decrypted.resize(decrypted.len().max(remote.key().size()), 0);
        let (plain, signature) = split_end(&decrypted, remote.key().size())?;
        policy.verify(remote.key(), &[clear, plain].concat(), signature)?;
        let plain = unpad(plain, local.key.size() > LARGE_KEY_BYTES)?;
        self.part(plain)
    }

    /// Checks a chunk of the type `MSG`.
    pub fn unseal(&mut self, mut chunk: Vec<u8>) -> Result<Part> {
        let mut reader = Reader::new(chunk.get(HEADER_BYTES..).unwrap_or_default());
        let channel: u32 = reader.get()?;
        let token: u32 = reader.get()?;
        if channel != self.id {
            return Err(Error::malformed("it belongs to another channel"));
        }
        let position = self.tokens.iter().rposition(|known| known.id == token);
        let position = position.ok_or_else(|| Error::malformed("its security token is unknown"))?;
        let Some(Token { keys: Some((_, keys)), .. }) = self.tokens.get(position) else {
            return self.part(reader.rest());
        };
        if self.encrypts() {
            keys.decrypt(chunk.get_mut(CLEAR_BYTES..).unwrap_or_default())?;
        }
        let (signed, signature) = split_end(&chunk, keys.signature_bytes())?;
        keys.verify(signed, signature)?;
        let mut plain = signed.get(CLEAR_BYTES..).ok_or_else(check_failed)?;
        if self.encrypts() {
            plain = unpad(plain, false)?;
        }
        // The server has moved on, so the former tokens end.
        self.tokens.drain(..position);
        let previous = self.received;
        let part = self.part(plain)?;
        let has_wrapped = previous >= u32::MAX - WRAP_DISTANCE && self.received < WRAP_DISTANCE;
        if self.received != previous.wrapping_add(1) && !has_wrapped {
            return Err(Error::malformed("a chunk is missing or repeated"));
        }
        Ok(part)
    }

    fn part(&mut self, plain: &[u8]) -> Result<Part> {
        let mut reader = Reader::new(plain);
        self.received = reader.get()?;
        let request = reader.get()?;
        Ok(Part { request, body: reader.rest().to_vec() })
    }
}

/// Pads so that the bytes and a signature fill whole blocks.
fn pad(plain: &mut Vec<u8>, block: usize, signature_bytes: usize, has_high_byte: bool) {
    let unpadded = plain.len() + 1 + usize::from(has_high_byte) + signature_bytes;
    let count = unpadded.next_multiple_of(block) - unpadded;
    let [low, high] = (count as u16).to_le_bytes();
    plain.resize(plain.len() + 1 + count, low);
    if has_high_byte {
        plain.push(high);
    }
}

/// Removes the padding of bytes whose signature was verified.
fn unpad(plain: &[u8], has_high_byte: bool) -> Result<&[u8]> {
    let padding = match plain {
        [.., low, high] if has_high_byte => usize::from(u16::from_le_bytes([*low, *high])) + 2,
        [.., low] => usize::from(*low) + 1,
        [] => return Err(check_failed()),
    };
    Ok(split_end(plain, padding)?.0)
}

fn split_end(bytes: &[u8], length: usize) -> Result<(&[u8], &[u8])> {
    let start = bytes.len().checked_sub(length).ok_or_else(check_failed)?;
    Ok(bytes.split_at(start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::fixtures::{client, server};
    use crate::ua::POLICIES;

    /// The two ends of a channel. They differ only in their roles, so the client's code can play the server.
    fn ends(policy: Policy, mode: Mode) -> (Channel, Channel) {
        let end = |local: Identity, remote: Identity| {
            Channel::new(Some(Security { policy, mode, local: local.into(), remote: remote.certificate }))
        };
        let mut ends = (end(client(), server()), end(server(), client()));
        issue(&mut ends.0, 1, [1, 2]);
        issue(&mut ends.1, 1, [2, 1]);
        ends
    }

    fn issue(end: &mut Channel, token: u32, [own, other]: [u8; 2]) {
        end.add_token(7, token, &[own; 32], &[other; 32]).unwrap();
    }

    fn message(end: &mut Channel) -> Vec<u8> {
        end.seal(*b"MSG", 5, b"a secret", 8192).unwrap().remove(0)
    }

    #[test]
    fn every_policy_carries_messages_in_chunks_of_the_agreed_size() {
        let body: Vec<u8> = (0..20_000u32).map(|number| number as u8).collect();
        for policy in POLICIES.into_iter().filter_map(|(_, policy)| policy) {
            for mode in [Mode::Sign, Mode::SignAndEncrypt] {
                let (mut client, mut server) = ends(policy, mode);
                let chunks = server.seal(*b"MSG", 5, &body, 8192).unwrap();
                assert_eq!(chunks.iter().map(|chunk| chunk[3]).collect::<Vec<_>>(), b"CCF");
                assert!(chunks.iter().all(|chunk| chunk.len() <= 8192));
                assert_eq!(chunks[0].windows(99).any(|bytes| *bytes == body[..99]), mode == Mode::Sign);
                let parts = chunks.into_iter().flat_map(|chunk| client.unseal(chunk).unwrap().body);
                assert_eq!(parts.collect::<Vec<_>>(), body);
            }
        }
    }

    #[test]
    fn a_changed_cut_or_repeated_chunk_is_refused() {
        for mode in [Mode::Sign, Mode::SignAndEncrypt] {
            let (mut client, mut server) = ends(Policy::Basic256Sha256, mode);
            let chunk = message(&mut server);
            for position in 0..chunk.len() {
                let mut changed = chunk.clone();
                changed[position] ^= 1;
                assert!(client.unseal(changed).is_err());
                assert!(client.unseal(chunk[..position].to_vec()).is_err());
            }
            assert_eq!(client.unseal(chunk.clone()), Ok(Part { request: 5, body: b"a secret".into() }));
            assert_eq!(client.unseal(chunk), Err(Error::malformed("a chunk is missing or repeated")));
        }
    }

    #[test]
    fn a_former_token_counts_until_the_server_uses_the_new_one() {
        let (mut client, mut server) = ends(Policy::Aes128Sha256RsaOaep, Mode::SignAndEncrypt);
        issue(&mut client, 2, [3, 4]);
        assert!(client.unseal(message(&mut server)).is_ok());
        issue(&mut server, 2, [4, 3]);
        assert!(client.unseal(message(&mut server)).is_ok());
        server.tokens.pop_back();
        assert_eq!(
            client.unseal(message(&mut server)),
            Err(Error::malformed("its security token is unknown"))
        );
    }

    #[test]
    fn only_the_trusted_key_can_open_the_channel() {
        let (mut ours, mut theirs) = ends(Policy::Aes256Sha256RsaPss, Mode::Sign);
        let chunk = theirs.seal_opening(1, b"nonce").unwrap();
        assert_eq!(ours.unseal_opening(&chunk), Ok(Part { request: 1, body: b"nonce".into() }));
        theirs.security.as_mut().unwrap().local = client().into();
        assert_eq!(ours.unseal_opening(&theirs.seal_opening(1, b"nonce").unwrap()), Err(check_failed()));
    }

    #[test]
    fn invalid_rsa_padding_shows_only_in_the_signature() {
        let policy = Policy::Basic128Rsa15;
        let key = client().key;
        let valid = policy.encrypt(&key.to_public_key(), b"last").unwrap();
        let decrypted = policy.decrypt(&key, &[vec![0; key.size()], valid].concat()).unwrap();
        assert!(decrypted.ends_with(b"last"));
        let (mut ours, mut theirs) = ends(policy, Mode::Sign);
        let mut chunk = theirs.seal_opening(1, b"nonce").unwrap();
        *chunk.last_mut().unwrap() ^= 1;
        assert_eq!(ours.unseal_opening(&chunk), Err(check_failed()));
    }

    #[test]
    fn padding_of_any_length_is_removed() {
        for length in 0..500 {
            let mut plain = vec![9; length];
            pad(&mut plain, 470, 256, true);
            assert_eq!((plain.len() + 256) % 470, 0);
            assert_eq!(unpad(&plain, true).unwrap().len(), length);
        }
    }
}
