//! The way from an address to an active session: discovery, the check of the server's certificate, and the login.

use std::rc::Rc;
use std::time::{Duration, Instant};

use opcua_types::{
    ActivateSessionRequest, AnonymousIdentityToken, ApplicationDescription, ApplicationType, ByteString,
    CloseSessionRequest, CreateSessionRequest, EndpointDescription, ExtensionObject, GetEndpointsRequest,
    NodeId, SignatureData, StatusCode, UAString, UserNameIdentityToken, X509IdentityToken,
};

use super::channel::Security;
use super::connection::{Connection, MAX_MESSAGE_BYTES};
use super::endpoint::Offer;
use super::reader::Reader;
use super::session::Batches;
use super::{Error, Login, Policy, Result, Server, Session, Socket, policy, status_name};
use crate::pki::{Certificate, Identity, Pin, Store, Trust, Untrusted};

const NONCE_BYTES: usize = 32;
/// A nonce is encrypted with the password, so its size must have a limit.
const MAX_NONCE_BYTES: usize = 1024;
const PRODUCT_URI: &str = "urn:sampan:opcua";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens one session after the other with a server, and leaves none behind.
pub struct Client {
    server: Server,
    name: String,
    socket: Rc<Socket>,
    store: Rc<Store>,
    batches: Rc<Batches>,
    /// The last session, until the server has confirmed its end.
    unclosed: Option<Handle>,
    /// The endpoint of the last session, if its creation has passed all checks.
    confirmed: Option<Offer>,
    /// The lifetime of the unclosed session and the end of its connection, if the next login is to go on with it.
    suspended: Option<(Duration, Instant)>,
}

/// What it takes to activate a session.
struct Handle {
    authentication: NodeId,
    nonce: Vec<u8>,
}

/// The chosen endpoint, with the server's certificate if that is used.
pub struct Target {
    offer: Offer,
    certificate: Option<Certificate>,
}

impl Client {
    /// `name` is that of the sessions, by which the server's operator can tell them apart.
    pub fn new(server: Server, name: String, socket: Rc<Socket>, store: Rc<Store>) -> Self {
        Self {
            server,
            name,
            socket,
            store,
            batches: Rc::default(),
            unclosed: None,
            confirmed: None,
            suspended: None,
        }
    }

    pub async fn log_in(&mut self, target: &Target) -> Result<Session> {
        self.start_session(target).await.map_err(|error| self.explain(error))
    }

    async fn start_session(&mut self, target: &Target) -> Result<Session> {
        // Closing takes a login, which must not go to an endpoint that only the unprotected discovery has named.
        if self.unclosed.is_some()
            && self.confirmed.as_ref() == Some(&target.offer)
            && let Some(session) = self.resume_or_close(target).await?
        {
            return Ok(session);
        }
        self.suspended = None;
        let mut connection = self.open(target).await?;
        self.confirmed = None;
        let timeout = self.create(&mut connection, target).await?;
        self.confirmed = Some(target.offer.clone());
        if let Err(error) = self.activate(&mut connection, target).await {
            self.close_on(&mut connection).await;
            return Err(error);
        }
        if target.offer.policy.is_none() {
            self.pin(target);
        }
        let Offer { policy, mode, .. } = target.offer;
        let endpoint = &self.server.endpoint;
        log::info!("{}: connected to {endpoint} with {} and {mode:?}", self.name, policy::name(policy));
        if policy.is_some_and(Policy::is_deprecated) {
            log::warn!("{}: the policy {} is deprecated", self.name, policy::name(policy));
        }
        connection.timeout = self.server.request_timeout;
        Ok(Session::new(connection, self.batches.clone(), timeout))
    }

    /// Ends a session and its subscriptions. If the server cannot be told now, it is told at the next connection.
    pub async fn close(&mut self, mut session: Session) {
        self.close_on(&mut session.connection).await;
    }

    /// Gives up a session's connection. The next login goes on with that session if the server still has it.
    pub fn suspend(&mut self, session: Session) {
        self.suspended = Some((session.lifetime, Instant::now()));
    }

    async fn close_on(&mut self, connection: &mut Connection) {
        connection.timeout = CLOSE_TIMEOUT;
        let request = CloseSessionRequest { request_header: connection.header(), delete_subscriptions: true };
        let Ok(ticket) = connection.send(&request) else { return };
        if let Ok(_) | Err(Error::Service(_)) = connection.response(ticket).await {
            self.unclosed = None;
        }
    }

    /// Takes up the session whose connection was lost, and closes it unless it is suspended. Controllers allow few sessions,
    /// and keep each until its timeout.
    async fn resume_or_close(&mut self, target: &Target) -> Result<Option<Session>> {
        let mut connection = self.open(target).await?;
        // A session belongs to its channel until it is activated on another. A restarted server does not know it.
        let activated = self.activate(&mut connection, target).await;
        // The link may have failed again, while the session still has its queues.
        let may_live = self.suspended.is_some_and(|(lifetime, since)| since.elapsed() < lifetime);
        if may_live && activated == Err(Error::Timeout) {
            return Err(Error::Timeout);
        }
        if activated.is_ok() {
            if let Some((lifetime, _)) = self.suspended.take() {
                log::info!("{}: resumed the session with {}", self.name, self.server.endpoint);
                connection.timeout = self.server.request_timeout;
                let mut session = Session::new(connection, self.batches.clone(), lifetime);
                session.is_resumed = true;
                return Ok(Some(session));
            }
            self.close_on(&mut connection).await;
        }
        self.unclosed = None;
        Ok(None)
    }

    /// Asks the server for its endpoints, chooses one, and checks its certificate.
    pub async fn discover(&self) -> Result<Target> {
        let mut connection = Connection::open(&self.socket, &self.server, None).await?;
        let request = GetEndpointsRequest {
            request_header: connection.header(),
            endpoint_url: self.server.endpoint.url.as_str().into(),
            ..GetEndpointsRequest::default()
        };
        let ticket = connection.send(&request)?;
        let endpoints = Reader::new(&connection.response(ticket).await?).array(Reader::get)?;
        let offer = self.server.choose(&endpoints)?;
        // Nothing protects the list of endpoints, so somebody in between may have removed the secure ones.
        if offer.policy.is_none() && self.server.may_sign() && self.expects_signatures() {
            let message = "the server offers no signed endpoint, though it has before or its certificate is named; \
                           to go on without security, set security_policy = \"None\"";
            return Err(Error::Mismatch(message.into()));
        }
        let Some(policy) = offer.policy.or(offer.token_policy) else {
            if self.server.trust != Trust::FirstUse {
                let message = "the server's certificate is named, and the login would not use it; \
                               remove remote_certificate or remote_fingerprint";
                return Err(Error::Refused(message.into()));
            }
            return Ok(Target { offer, certificate: None });
        };
        let certificate = self.check(&offer.chain)?;
        if certificate.key_bits() < 2048 && !policy.is_deprecated() {
            return Err(Error::Mismatch(
                "the server's key has less than 2,048 bits; give it a new certificate".into(),
            ));
        }
        Ok(Target { offer, certificate: Some(certificate) })
    }

    fn expects_signatures(&self) -> bool {
        let pin = self.store.pin(&self.server.endpoint.to_string());
        self.server.trust != Trust::FirstUse || pin.map_or(true, |pin| pin.is_some_and(|pin| pin.was_signed))
    }

    fn check(&self, chain: &[u8]) -> Result<Certificate> {
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let pin = || self.store.pin(&self.server.endpoint.to_string());
        self.server.trust.check(chain, pin, now).map_err(|untrusted| match untrusted {
            Untrusted::Changed(message) => Error::CertificateChanged(message),
            Untrusted::Other(message) => Error::Mismatch(message),
        })
    }

    fn pin(&self, target: &Target) {
        if let Some(certificate) = &target.certificate {
            let pin =
                Pin { fingerprint: certificate.fingerprint(), was_signed: target.offer.policy.is_some() };
            self.store.set_pin(&self.server.endpoint.to_string(), pin);
        }
    }

    fn identity(&self) -> Result<Rc<Identity>> {
        match &self.server.identity {
            Some(identity) => Ok(identity.clone()),
            None => self.store.identity().map_err(Error::Mismatch),
        }
    }

    async fn open(&self, target: &Target) -> Result<Connection> {
        let (Some(policy), Some(remote)) = (target.offer.policy, target.certificate.clone()) else {
            return Connection::open(&self.socket, &self.server, None).await;
        };
        let security = Security { policy, mode: target.offer.mode, local: self.identity()?, remote };
        let connection = Connection::open(&self.socket, &self.server, Some(security)).await?;
        // The server has now shown that it has the certificate's key.
        self.pin(target);
        Ok(connection)
    }

    /// Creates a session, and returns for how long it lives without a request.
    async fn create(&mut self, connection: &mut Connection, target: &Target) -> Result<Duration> {
        let nonce = policy::random(NONCE_BYTES)?;
        let security = connection.security().cloned();
        let own = security.as_ref().map(|security| &security.local.certificate);
        let request = CreateSessionRequest {
            request_header: connection.header(),
            client_description: ApplicationDescription {
                // Servers compare it with the certificate's.
                application_uri: own
                    .and_then(Certificate::application_uri)
                    .unwrap_or(PRODUCT_URI.into())
                    .into(),
                product_uri: PRODUCT_URI.into(),
                application_name: "sampan".into(),
                application_type: ApplicationType::Client,
                ..ApplicationDescription::default()
            },
            server_uri: UAString::null(),
            endpoint_url: self.server.endpoint.url.as_str().into(),
            session_name: format!("sampan {}", self.name).into(),
            client_nonce: ByteString::from(&nonce),
            client_certificate: own.map(|own| own.der().into()).unwrap_or_default(),
            requested_session_timeout: self.server.session_timeout.as_secs_f64() * 1000.0,
            max_response_message_size: MAX_MESSAGE_BYTES as u32,
        };
        let ticket = connection.send(&request)?;
        let body = connection.response(ticket).await?;
        let mut reader = Reader::new(&body);
        let _session: NodeId = reader.get()?;
        let authentication: NodeId = reader.get()?;
        let timeout = Duration::try_from_secs_f64(reader.get::<f64>()? / 1000.0).ok();
        let server_nonce = read_nonce(&mut reader)?;
        let _certificate = reader.bytes()?;
        let endpoints: Vec<EndpointDescription> = reader.array(Reader::get)?;
        let _software_certificates = reader.array(Reader::get::<opcua_types::SignedSoftwareCertificate>)?;
        let signature: SignatureData = reader.get()?;
        connection.authentication = authentication.clone();
        self.unclosed = Some(Handle { authentication, nonce: server_nonce });
        if let Some(Security { policy, local, remote, .. }) = &security {
            policy.verify(
                remote.key(),
                &[local.certificate.der(), &nonce].concat(),
                signature.signature.as_ref(),
            )?;
            // Unlike that of the discovery, this list is signed.
            if self.server.choose(&endpoints).is_ok_and(|offer| target.offer.is_weaker_than(&offer)) {
                self.close_on(connection).await;
                let message = "the server has a more secure endpoint than its discovery has named; \
                               set security_policy and security_mode";
                return Err(Error::Mismatch(message.into()));
            }
        }
        Ok(timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(self.server.session_timeout))
    }

    /// Activates the unclosed session on this connection.
    async fn activate(&mut self, connection: &mut Connection, target: &Target) -> Result<()> {
        let Some(Handle { authentication, nonce }) = &self.unclosed else {
            return Err(Error::Service(StatusCode::BadSessionIdInvalid));
        };
        connection.authentication = authentication.clone();
        let challenge = [target.certificate.as_ref().map_or(&[][..], Certificate::der), nonce].concat();
        let mut request = ActivateSessionRequest {
            request_header: connection.header(),
            locale_ids: Some(self.server.locales.iter().map(UAString::from).collect()),
            ..ActivateSessionRequest::default()
        };
        if let Some(Security { policy, local, .. }) = connection.security() {
            request.client_signature = sign(*policy, local, &challenge)?;
        }
        let policy_id = target.offer.token_id.clone();
        request.user_identity_token = match &self.server.login {
            Login::Anonymous => ExtensionObject::from_message(AnonymousIdentityToken { policy_id }),
            Login::Password { user, password, .. } => {
                ExtensionObject::from_message(password_token(target, user, password, nonce)?)
            }
            Login::Certificate(user) => {
                let user = user.clone().map_or_else(|| self.identity(), Ok)?;
                if let Some(policy) = target.offer.token_policy {
                    request.user_token_signature = sign(policy, &user, &challenge)?;
                }
                let certificate_data = user.certificate.der().into();
                ExtensionObject::from_message(X509IdentityToken { policy_id, certificate_data })
            }
        };
        let ticket = connection.send(&request)?;
        let nonce = read_nonce(&mut Reader::new(&connection.response(ticket).await?))?;
        self.unclosed = Some(Handle { authentication: connection.authentication.clone(), nonce });
        Ok(())
    }

    /// Turns a status by which the server refuses this client or user into an error that names the cure.
    fn explain(&self, error: Error) -> Error {
        let (Error::Service(status) | Error::Ended(status, _)) = error else { return error };
        let name = status_name(status);
        if name.starts_with("BadIdentity") || name.starts_with("BadUser") {
            let cure = "check auth_method, and the user's name and password or certificate";
            return Error::Refused(format!("{error}; {cure}"));
        }
        if !name.starts_with("BadCertificate") && !name.starts_with("BadSecurity") {
            return error;
        }
        let cure = if self.server.identity.is_some() {
            "let the server trust the file that the key certificate names"
        } else {
            "let the server trust the certificate that the command `opcua certificate` prints"
        };
        Error::Mismatch(format!("{error}; {cure}"))
    }
}

fn read_nonce(reader: &mut Reader<'_>) -> Result<Vec<u8>> {
    let nonce = reader.bytes()?;
    if nonce.len() > MAX_NONCE_BYTES {
        return Err(Error::malformed("the server's nonce is too long"));
    }
    Ok(nonce.to_vec())
}

fn sign(policy: Policy, identity: &Identity, challenge: &[u8]) -> Result<SignatureData> {
    let signature = policy.sign(&identity.key, challenge)?.into();
    Ok(SignatureData { algorithm: policy.signature_uri().into(), signature })
}

fn password_token(
    target: &Target,
    user: &str,
    password: &str,
    nonce: &[u8],
) -> Result<UserNameIdentityToken> {
    let mut token = UserNameIdentityToken {
        policy_id: target.offer.token_id.clone(),
        user_name: user.into(),
        password: password.as_bytes().into(),
        encryption_algorithm: UAString::null(),
    };
    if let Some(policy) = target.offer.token_policy {
        let certificate = target.certificate.as_ref().ok_or_else(policy::check_failed)?;
        let length = (password.len() + nonce.len()) as u32;
        let secret = [&length.to_le_bytes(), password.as_bytes(), nonce].concat();
        token.password = policy.encrypt(certificate.key(), &secret)?.into();
        token.encryption_algorithm = policy.encryption_uri().into();
    }
    Ok(token)
}
