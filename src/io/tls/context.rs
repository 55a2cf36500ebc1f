//! What handshakes need, made from the `tls-` directives and the files that they name.
//!
//! A context never changes. A new one takes its place when CONFIG SET asks for it or a file is not what it was; connections
//! that are there go on with what they have agreed on.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::config::{Config, TlsAuthClients};

use super::certificate::{self, Facts, Identity};
use super::error::ContextError;
use super::ffi;
use super::files::Files;
use super::settings::{self, ClientConfig, Serving};

/// So long before a certificate ends the log says so.
const WARNED_AHEAD_S: i64 = 30 * 24 * 3600;
/// How often it does so.
const WARN_EVERY: Duration = Duration::from_secs(24 * 3600);
/// How often files are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Certificates, keys, whom to trust, and how to speak.
pub struct Context {
    /// For clients.
    pub clients: Serving,
    /// For other nodes, which must show a certificate whatever clients need.
    pub nodes: Serving,
    /// For servers that this one connects to.
    pub outgoing: Arc<ClientConfig>,
    /// The certificate that clients see.
    pub server: Facts,
    /// The one shown to other servers, if it is another.
    pub client: Option<Facts>,
    /// Of the trusted ones the first to end.
    pub authority: Option<Facts>,
    config: Arc<Config>,
    files: Files,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

/// Whether a configuration needs a context.
pub(super) fn is_asked(config: &Config) -> bool {
    config.tls_port != 0 || config.tls_replication || config.tls_cluster
}

impl Context {
    /// Reads the files and builds everything; none if no directive asks for TLS.
    ///
    /// # Errors
    /// The first thing that cannot be used.
    pub fn of(config: &Arc<Config>) -> Result<Option<Self>, ContextError> {
        is_asked(config).then(|| Context::new(config)).transpose()
    }

    fn new(config: &Arc<Config>) -> Result<Self, ContextError> {
        let context = Context::load(config);
        ffi::clear_errors();
        context
    }

    fn load(config: &Arc<Config>) -> Result<Self, ContextError> {
        let missing = |text: &str| ContextError(text.to_owned());
        let mut files = Files::default();
        let certificate = config.tls_cert_file.as_deref();
        let certificate = certificate.ok_or_else(|| missing("No tls-cert-file configured!"))?;
        let key = config.tls_key_file.as_deref();
        let key = key.ok_or_else(|| missing("No tls-key-file configured!"))?;
        let names_authority = config.tls_ca_cert_file.is_some() || config.tls_ca_cert_dir.is_some();
        let needs_authority = config.tls_auth_clients != TlsAuthClients::No
            || config.tls_cluster
            || config.tls_replication;
        if needs_authority && !names_authority {
            return Err(missing(
                "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or \
                 tls-auth-clients are enabled!",
            ));
        }
        let own = Identity::load(&mut files, certificate, key, &config.tls_key_file_pass)?;
        let other = match (&config.tls_client_cert_file, &config.tls_client_key_file) {
            (Some(certificate), Some(key)) => {
                let password = &config.tls_client_key_file_pass;
                Some(Identity::load(&mut files, certificate, key, password)?)
            }
            _ => None,
        };
        let trusted = certificate::trusted(&mut files, config)?;
        let authority = trusted
            .iter()
            .filter_map(|ca| Facts::of(ca))
            .min_by_key(|facts| facts.until_s);
        let serving = |auth, resumable| settings::serving(config, &own, &trusted, auth, resumable);
        let shown = other.as_ref().unwrap_or(&own);
        let context = Context {
            clients: serving(config.tls_auth_clients, config.tls_session_caching)?,
            nodes: serving(TlsAuthClients::Yes, false)?,
            outgoing: Arc::new(settings::outgoing(config, Some(shown), &trusted)?),
            server: own.facts,
            client: other.map(|other| other.facts),
            authority,
            config: config.clone(),
            files,
        };
        context.warn_of_end();
        Ok(context)
    }

    /// Tells the log of certificates that do not hold, or not for long.
    pub fn warn_of_end(&self) {
        let now_s = unix_ms() / 1000;
        let known = [
            ("server's", Some(&self.server)),
            ("client's", self.client.as_ref()),
            ("authority's", self.authority.as_ref()),
        ];
        for (whose, facts) in known {
            let Some(facts) = facts else {
                continue;
            };
            let (serial, left_s) = (&facts.serial, facts.until_s - now_s);
            let moment = |at_s| {
                let moment = chrono::DateTime::from_timestamp(at_s, 0).unwrap_or_default();
                moment.format("%Y-%m-%d %H:%M:%S UTC")
            };
            if left_s < 0 {
                let until = moment(facts.until_s);
                log::warn!(
                    "The TLS {whose} certificate (serial {serial}) has expired: it was valid until {until}."
                );
            } else if now_s < facts.from_s {
                let from = moment(facts.from_s);
                log::warn!(
                    "The TLS {whose} certificate (serial {serial}) is not valid until {from}."
                );
            } else if left_s < WARNED_AHEAD_S {
                let (days, until) = (left_s / 86_400, moment(facts.until_s));
                log::warn!(
                    "The TLS {whose} certificate (serial {serial}) expires in {days} days, at {until}."
                );
            }
        }
    }
}

/// The TLS configuration of a program that only connects to servers, such as the small client. It trusts the authorities in
/// `tls-ca-cert-file` and `tls-ca-cert-dir`, and shows the certificate in `tls-cert-file` if there is one.
///
/// # Errors
/// The first thing that cannot be used.
pub fn of_client(config: &Config) -> Result<Arc<ClientConfig>, ContextError> {
    let mut files = Files::default();
    let shown = match (&config.tls_cert_file, &config.tls_key_file) {
        (Some(certificate), Some(key)) => {
            let password = &config.tls_key_file_pass;
            Some(Identity::load(&mut files, certificate, key, password)?)
        }
        _ => None,
    };
    let trusted = certificate::trusted(&mut files, config)?;
    settings::outgoing(config, shown.as_ref(), &trusted).map(Arc::new)
}

/// The context in force, which several threads look at.
#[derive(Clone, Debug, Default)]
pub struct Shared(Arc<RwLock<Option<Arc<Context>>>>);

impl Shared {
    /// The context, if there is one.
    pub fn get(&self) -> Option<Arc<Context>> {
        // A panic ends the process, so a poisoned lock is never met.
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Puts a context in the place of another, unless CONFIG SET was quicker.
    fn replace(&self, old: &Arc<Context>, fresh: Context) {
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if current
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(known, old))
        {
            *current = Some(Arc::new(fresh));
        }
    }

    /// Puts another one in its place.
    pub fn set(&self, context: Option<Context>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = context.map(Arc::new);
    }
}

/// Keeps the context in line with its files, and the log informed of certificates that end soon.
pub struct Watcher {
    context: Shared,
    /// The files as they were when they could not be used.
    seen: Option<Files>,
    looked: Instant,
    warned: Instant,
}

impl Watcher {
    /// Watches the files of a context.
    pub fn new(context: &Shared) -> Self {
        Watcher {
            context: context.clone(),
            seen: None,
            looked: Instant::now(),
            warned: Instant::now(),
        }
    }

    /// Looks at the files, but not more often than once a second.
    pub fn look(&mut self) {
        if self.looked.elapsed() < LOOK_EVERY {
            return;
        }
        self.looked = Instant::now();
        let Some(context) = self.context.get() else {
            return;
        };
        if self.warned.elapsed() >= WARN_EVERY {
            self.warned = self.looked;
            context.warn_of_end();
        }
        let before = self.seen.as_ref().unwrap_or(&context.files);
        if !context.files.have_changed() || !before.have_changed() {
            return;
        }
        let now = context.files.look_again();
        match Context::new(&context.config) {
            Ok(fresh) => {
                log::info!(
                    "TLS certificates reloaded; the server certificate has the serial number {}.",
                    fresh.server.serial
                );
                self.context.replace(&context, fresh);
                self.seen = None;
            }
            Err(error) => {
                log::warn!(
                    "Can't reload the changed TLS certificates, so the old ones remain in use: {error}"
                );
                self.seen = Some(now);
            }
        }
    }
}
