//! Requests and what they get.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{ACCEPT, AUTHORIZATION, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use openssl::ssl::Ssl;
use serde_json::{Map, Value as Json, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio_openssl::SslStream;

use slotwise_dispatch::table::commands;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::clock::Moment;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::value::Value;
use slotwise_io::tls::{Failure, Serving, is_abandoned};
use slotwise_shard::ServerState;
use slotwise_shard::observe::info::{Facts, Section, every_section, render};
use slotwise_shard::observe::latencies::Durations;
use slotwise_shard::observe::metrics::{self, Beside, Form};
use slotwise_shard::observe::{Histogram, LosslessInfo, MemoryFacts, Shown};

use super::cluster::{self, Permitted};
use super::details;
use super::door::{self, Credentials, Door, Refused};
use super::exposure;
use super::group;
use super::history::History;
use super::probes;
use super::problems;
use super::reading::Reading;
use super::runbook;
use super::timeline::Timeline;

const PAGE: &str = include_str!("page.html");
/// Connections at the same time; more are closed at once.
const CONNECTIONS_MAX: usize = 128;
/// Seconds that a dashboard may lag before its event stream is closed.
const BEHIND_MAX: usize = 8;
/// The hottest keys that are shown.
const KEYS_SHOWN: usize = 8;
/// How long a client may take for the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// What a client that speaks TLS begins with.
const HANDSHAKE: [u8; 1] = [22];
/// The command whose permission every route needs, except the probes.
const INFO: &[&str] = &["INFO", "everything"];
/// The commands whose permission `/keys` and `/tags`, `/nodes` and `/migrations` need. `/cluster` is treated like `/nodes`.
const HOT_KEYS: &[&str] = &["HOTKEYS", "GET"];
const NODES: &[&str] = &["CLUSTER", "NODES"];
const MIGRATIONS: &[&str] = &["CLUSTER", "GETSLOTMIGRATIONS"];
/// The sections of INFO that apply to a Sentinel.
const OF_SENTINEL: &[Section] = &[
    Section::Server,
    Section::Clients,
    Section::Stats,
    Section::Cpu,
];
/// The parts of INFO that the dashboard shows.
const SHOWN: &[Section] = &[
    Section::Server,
    Section::Clients,
    Section::Memory,
    Section::Persistence,
    Section::Replication,
    Section::Cluster,
    Section::Keyspace,
    Section::Tiering,
];
/// The dashboard loads nothing from other origins, and no other site may frame it.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
     img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// What a reply holds: all of it, or what comes as it happens.
enum Content {
    Whole(Option<Bytes>),
    Live(Receiver<Bytes>),
}

impl Body for Content {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let bytes = match self.get_mut() {
            Content::Whole(bytes) => Poll::Ready(bytes.take()),
            Content::Live(live) => live.poll_recv(context),
        };
        bytes.map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Content::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Content::Whole(bytes) => {
                SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
            }
            Content::Live(_) => SizeHint::default(),
        }
    }
}

type Reply = Response<Content>;

/// Where a request comes from, and whether over TLS.
type Origin = (SocketAddr, bool);

/// What changes each second.
#[derive(Default)]
struct Watched {
    history: History,
    timeline: Timeline,
    last: Option<Reading>,
    /// The reading before `last`.
    previous: Option<Reading>,
    /// What cores and commands did in the last second.
    work: Json,
    pages: Vec<Subscriber>,
}

/// An open `/events` stream. Its access is checked again before each event.
struct Subscriber {
    events: Sender<Bytes>,
    who: Credentials,
    peer: SocketAddr,
}

struct Site {
    server: Arc<ServerState>,
    door: Door,
    watched: Mutex<Watched>,
}

/// The file descriptors that HTTP needs with `config`: always, and for its connections at most.
pub fn descriptors(config: &Config) -> (usize, usize) {
    if config.http_port == 0 {
        return (0, 0);
    }
    // `*` also listens on IPv6, and the runtime takes three. A request may use a socket pair to send commands.
    let has_wildcard = config.http_bind.iter().any(|word| word.ends_with('*'));
    let listeners = config.http_bind.len() + usize::from(has_wildcard);
    (listeners + 3, 3 * CONNECTIONS_MAX)
}

/// Listens on `http-port` and serves on a thread of its own until the process ends.
///
/// # Errors
/// When nothing can be listened on.
pub fn start(server: Arc<ServerState>, config: &Config) -> Result<(), String> {
    let mut listeners = Vec::new();
    for word in &config.http_bind {
        // As with `bind`: an address behind a minus sign may be missing on this machine.
        let (address, optional) = match word.strip_prefix('-') {
            Some(address) => (address, true),
            None => (word.as_str(), false),
        };
        let address = if address == "*" { "0.0.0.0" } else { address };
        let bound = address
            .parse::<IpAddr>()
            .map_err(|error| error.to_string())
            .and_then(|ip| {
                let address = SocketAddr::from((ip, config.http_port));
                std::net::TcpListener::bind(address).map_err(|error| error.to_string())
            });
        match bound {
            Ok(listener) => listeners.push(listener),
            Err(_) if optional => {}
            Err(error) => {
                return Err(format!(
                    "The dashboard and metrics are disabled: {word}:{} cannot be bound ({error}). Check http-bind and http-port.",
                    config.http_port
                ));
            }
        }
    }
    // `*` includes IPv6 where the host has it. Last, so that an IPv6 address that is named explicitly keeps its port.
    if config
        .http_bind
        .iter()
        .any(|word| word == "*" || word == "-*")
    {
        listeners.extend(listen_on_all_ipv6(config.http_port).ok());
    }
    let site = Arc::new(Site {
        door: Door::new(server.clone()),
        server,
        watched: Mutex::default(),
    });
    log_url(&listeners, config);
    Helper::named("web")
        .spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            match runtime {
                Ok(runtime) => runtime.block_on(serve(site, listeners)),
                Err(error) => log::warn!("Can't serve HTTP: {error}"),
            }
        })
        .map(|_| ())
        .map_err(|error| format!("Can't start the thread that serves HTTP: {error}"))
}

/// An IPv6-only socket, which can share its port with the IPv4 one.
fn listen_on_all_ipv6(port: u16) -> std::io::Result<std::net::TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, port)).into())?;
    socket.listen(128)?;
    Ok(socket.into())
}

async fn serve(site: Arc<Site>, listeners: Vec<std::net::TcpListener>) {
    let room = Arc::new(tokio::sync::Semaphore::new(CONNECTIONS_MAX));
    for listener in listeners {
        let listener = listener
            .set_nonblocking(true)
            .and_then(|()| tokio::net::TcpListener::from_std(listener));
        match listener {
            Ok(listener) => {
                tokio::spawn(accept(site.clone(), listener, room.clone()));
            }
            Err(error) => log::warn!("Can't serve HTTP: {error}"),
        }
    }
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        seconds.tick().await;
        site.look();
    }
}

async fn accept(
    site: Arc<Site>,
    listener: tokio::net::TcpListener,
    room: Arc<tokio::sync::Semaphore>,
) {
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            // No descriptor is left: others may give some back.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let Ok(place) = room.clone().try_acquire_owned() else {
            continue; // the connection closes
        };
        let site = site.clone();
        tokio::spawn(async move {
            site.meet(stream, peer).await;
            drop(place);
        });
    }
}

/// Logs where the dashboard is. Of several addresses, the first is named.
fn log_url(listeners: &[std::net::TcpListener], config: &Config) {
    let first = listeners.first();
    let Some(mut address) = first.and_then(|listener| listener.local_addr().ok()) else {
        log::warn!("The dashboard and metrics are disabled: no address of http-bind can be bound.");
        return;
    };
    let mut note = "";
    if address.ip().is_unspecified() {
        note = " (listening on all interfaces)";
        address.set_ip(match address {
            SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        });
    }
    let scheme = match needs_tls((config.port, config.tls_port), address) {
        true => "https",
        false => "http",
    };
    log::info!(
        "Dashboard at {scheme}://{address}/ and metrics at {scheme}://{address}/metrics{note}"
    );
}

/// Performs the server's side of a TLS handshake.
async fn secure(stream: TcpStream, serving: &Serving) -> Result<SslStream<TcpStream>, Failure> {
    let mut stream = SslStream::new(Ssl::new(serving)?, stream)?;
    std::future::poll_fn(|context| {
        if is_abandoned(stream.ssl(), stream.get_ref().as_raw_fd()) {
            return Poll::Ready(Err(Failure::Ended));
        }
        let accepted = Pin::new(&mut stream).poll_accept(context);
        accepted.map_err(|error| Failure::of(&error, stream.ssl()))
    })
    .await?;
    Ok(stream)
}

fn whole(status: StatusCode, kind: &'static str, text: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Content::Whole(Some(text.into())));
    *reply.status_mut() = status;
    let headers = reply.headers_mut();
    for (name, value) in [
        ("content-type", kind),
        ("cache-control", "no-store"),
        ("x-content-type-options", "nosniff"),
        ("content-security-policy", POLICY),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    reply
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Reply {
    whole(status, "text/plain; charset=utf-8", text)
}

fn json_reply(value: &Json) -> Reply {
    whole(StatusCode::OK, "application/json", value.to_string())
}

impl Site {
    /// Serves a connection: with TLS, if the server has it and the client begins with it.
    async fn meet(self: Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        let mut first = [0];
        let begun = tokio::time::timeout(HEAD_TIMEOUT, stream.peek(&mut first)).await;
        let context = self.server.tls.get();
        match (begun, context) {
            (Ok(Ok(1)), Some(context)) if first == HANDSHAKE => {
                let secured =
                    tokio::time::timeout(HEAD_TIMEOUT, secure(stream, &context.clients)).await;
                match secured {
                    Ok(Ok(stream)) => self.converse(stream, (peer, true)).await,
                    Ok(Err(error)) => {
                        log::debug!("TLS handshake with {peer} failed on http-port: {error}")
                    }
                    Err(_) => {}
                }
            }
            (Ok(Ok(1)), _) => self.converse(stream, (peer, false)).await,
            _ => {}
        }
    }

    async fn converse(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin, from: Origin) {
        let answer = service_fn(|request| {
            let site = self.clone();
            async move { Ok::<_, Infallible>(site.answer(request, from).await) }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT);
        // How a client ends its connection is its own affair.
        let _ = http.serve_connection(TokioIo::new(stream), answer).await;
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A second has passed: the history goes on, and open pages are told.
    fn look(&self) {
        let reading = Reading::take(&self.server, Moment::now().unix_ms);
        let mut watched = self.watched();
        if let Some(shown) = self.server.window.look() {
            watched.pages.retain(|page| {
                !is_protected(&shown, page.peer)
                    && door::check(&shown.users, &page.who, INFO).is_ok()
            });
        }
        let watched = &mut *watched;
        let now_s = Moment::now().unix_ms / 1000;
        watched.timeline.update(&self.server, now_s);
        watched.previous = watched.last.replace(reading);
        let (Some(reading), Some(previous)) = (&watched.last, &watched.previous) else {
            return;
        };
        let second = reading.since(previous, &self.server);
        watched.history.add(second);
        watched.work = json!({
            "cores": reading.cores_since(previous, &self.server.observatory),
            "commands": reading.commands_since(previous, &self.server.observatory),
            "execution": reading.execution_since(previous),
        });
        let mut events = HashMap::new();
        let mut pages = std::mem::take(&mut watched.pages);
        pages.retain(|page| {
            let event = events.entry(page.who.clone()).or_insert_with(|| {
                let mut now = self.state(watched, &page.who);
                now["second"] = second.json();
                Bytes::from(format!("data: {now}\n\n"))
            });
            // A dashboard that falls behind reconnects by itself.
            page.events.try_send(event.clone()).is_ok()
        });
        watched.pages = pages;
    }

    /// The text of INFO, and the memory statistics that it was made from.
    fn info(
        &self,
        sections: &[Section],
        shown: &Shown,
        durations: Option<&Durations>,
    ) -> (String, MemoryFacts) {
        let names: Vec<&str> = commands()
            .all()
            .iter()
            .map(|command| command.name.as_str())
            .collect();
        let now = Moment::now();
        let times = (now.unix_ms * 1000, now.steady_ms);
        let mut facts = Facts::now(&self.server, &shown.config, &names, times);
        facts.replication = shown.replication.as_ref();
        facts.durations = durations;
        let sections = match shown.sentinel {
            Some(_) => OF_SENTINEL,
            None => sections,
        };
        (render(sections, &facts), facts.memory)
    }

    /// The part of an event that describes the present, as far as this user may see it.
    fn state(&self, watched: &Watched, who: &Credentials) -> Json {
        let Some(shown) = self.server.window.look() else {
            return json!({ "work": null });
        };
        let mut work = watched.work.clone();
        if let (Some(last), Some(previous)) = (&watched.last, &watched.previous) {
            let user = door::log_in(&shown.users, who);
            work["indexes"] = last.indexes_since(previous, &self.server.observatory, |schema| {
                user.is_some_and(|user| door::may_see_index(user, schema))
            });
        }
        let shows_addresses = door::check(&shown.users, who, NODES).is_ok();
        let (text, memory) = self.info(SHOWN, &shown, None);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        let fields = fields.map(|(name, value)| (name.to_owned(), Json::from(value)));
        let cluster_info = shown.cluster_info.as_deref();
        let lossless = LosslessInfo::parse(cluster_info.unwrap_or_default());
        json!({
            "work": work,
            "timeline": watched.timeline.json(shows_addresses),
            "info": fields.collect::<Map<_, _>>(),
            "problems": problems::find(&self.server, &shown, &memory, shows_addresses),
            "lossless": cluster_info.filter(|_| shown.group.is_none()).map(details::lossless),
            "group": shown.group.as_ref().map(|view| group::render(view, &lossless)),
            "primaries": shown.sentinel.as_ref().map(details::primaries),
        })
    }

    async fn answer(&self, request: Request<Incoming>, (peer, is_tls): Origin) -> Reply {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return plain(StatusCode::METHOD_NOT_ALLOWED, "Only GET is supported.\n");
        }
        let path = request.uri().path();
        let query = request.uri().query().unwrap_or_default();
        match probes::answer(&self.server, path, query) {
            Some(Ok(text)) => return plain(StatusCode::OK, text),
            Some(Err(reason)) => return plain(StatusCode::SERVICE_UNAVAILABLE, reason),
            None => {}
        }
        let Ok(shown) = tokio::time::timeout(HEAD_TIMEOUT, self.started()).await else {
            return turned_away(Refused::Silence);
        };
        let ports = (shown.config.port, shown.config.tls_port);
        if !is_tls && needs_tls(ports, peer) {
            return plain(
                StatusCode::FORBIDDEN,
                "This server requires TLS (port 0): use https. Plain HTTP is allowed only from this machine, and for \
                 /health, /ready, /primary and /replica.\n",
            );
        }
        if !is_meant(&request, peer) {
            return plain(
                StatusCode::FORBIDDEN,
                "Use localhost or an IP address from this machine. Other host names are refused to prevent DNS rebinding.\n",
            );
        }
        let who = credentials(&request);
        if let Err(reply) = self.let_in(&shown, &who, peer).await {
            return reply;
        }
        let may_see_data = exposure::may_see_data(&shown, &who, peer, is_tls);
        match path {
            "/" => whole(StatusCode::OK, "text/html; charset=utf-8", PAGE),
            "/runbook" => {
                let page = runbook::render(&shown);
                whole(StatusCode::OK, "text/html; charset=utf-8", page)
            }
            "/metrics" => self.metrics(needs_open_metrics(&request)),
            "/events" => self.events(who, peer, may_see_data),
            "/keys" | "/tags" | "/slowlog" | "/nodes" | "/migrations"
                if shown.sentinel.is_some() =>
            {
                plain(StatusCode::NOT_FOUND, "Not available on a Sentinel.\n")
            }
            "/keys" | "/tags" | "/slowlog" | "/clients" if !may_see_data => ask_for_login(
                "This server admits only some clients, through loopback, a private Unix socket or client certificates. Log in as an \
                 ACL user that has a password.\n",
            ),
            "/keys" => match self.authorize(&who, HOT_KEYS).await {
                Ok(()) => json_reply(&details::keys(
                    &self.server.observatory.hottest.of_all(KEYS_SHOWN),
                )),
                Err(reply) => reply,
            },
            "/tags" => match self.authorize(&who, HOT_KEYS).await {
                Ok(()) => json_reply(&details::tags(
                    &self.server.observatory.hot_tags.shared_tags(),
                )),
                Err(reply) => reply,
            },
            "/slowlog" => match self.authorize(&who, &["SLOWLOG", "GET"]).await {
                Ok(()) => json_reply(&details::slow_log(
                    &self.server.observatory.slow_log.newest(50),
                )),
                Err(reply) => reply,
            },
            "/clients" => match self.ask(&who, &["CLIENT", "LIST"]).await {
                Ok(value) => json_reply(&details::clients(value.bulk().unwrap_or_default())),
                Err(reply) => reply,
            },
            "/nodes" => match self.ask(&who, NODES).await {
                Ok(value) => json_reply(&details::nodes(value.bulk().unwrap_or_default())),
                Err(reply) => reply,
            },
            "/cluster" => self.cluster(&shown, &who, may_see_data).await,
            "/migrations" => match self.ask(&who, MIGRATIONS).await {
                Ok(value) => json_reply(&details::migrations(&value)),
                Err(reply) => reply,
            },
            _ => plain(
                StatusCode::NOT_FOUND,
                "Not found. Try /, /metrics, /health, /ready, /primary or /replica.\n",
            ),
        }
    }

    /// The published state. Waits for it during startup.
    async fn started(&self) -> Arc<Shown> {
        loop {
            match self.server.window.look() {
                Some(shown) => return shown,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// Lets in who may run INFO; otherwise what he gets instead.
    async fn let_in(
        &self,
        shown: &Shown,
        who: &Credentials,
        peer: SocketAddr,
    ) -> Result<(), Reply> {
        if is_protected(shown, peer) {
            return Err(plain(
                StatusCode::FORBIDDEN,
                "protected-mode is on and the default user has no password, so your address is not served. Set a password \
                 (requirepass), or protected-mode no.\n",
            ));
        }
        self.authorize(who, INFO).await
    }

    async fn authorize(&self, who: &Credentials, command: &[&str]) -> Result<(), Reply> {
        self.door.authorize(who, command).await.map_err(turned_away)
    }

    async fn ask(&self, who: &Credentials, words: &[&str]) -> Result<Value, Reply> {
        self.door.ask(who, words).await.map_err(turned_away)
    }

    async fn cluster(&self, shown: &Shown, who: &Credentials, may_see_data: bool) -> Reply {
        let Some(view) = &shown.cluster else {
            return plain(StatusCode::NOT_FOUND, "Only available in cluster mode.\n");
        };
        if let Err(reply) = self.authorize(who, NODES).await {
            return reply;
        }
        let permitted = Permitted {
            key_names: may_see_data && self.door.check(who, HOT_KEYS).is_ok(),
            atomic_migrations: self.door.check(who, MIGRATIONS).is_ok(),
        };
        json_reply(&cluster::render(view, permitted))
    }

    fn metrics(&self, open: bool) -> Reply {
        let Some(shown) = self.server.window.look() else {
            return plain(StatusCode::SERVICE_UNAVAILABLE, "The server is starting.\n");
        };
        let slow_log = &self.server.observatory.slow_log;
        let newest = slow_log.newest(1);
        let beside = Beside {
            slow_commands: slow_log.len() as u64,
            slow_last_id: newest.first().map_or(0, |entry| entry.id),
            slow_last_us: newest.first().map_or(0, |entry| entry.amount),
            databases: shown.config.databases,
            cluster: shown.cluster.as_deref(),
            group: shown.group.is_some().then_some(&self.server.group),
            sentinel: shown.sentinel.as_ref(),
        };
        let last = self
            .watched()
            .last
            .as_ref()
            .map(|last| last.of_commands.clone());
        let known = last.unwrap_or_default();
        let (mut info, _) = self.info(&every_section(), &shown, Some(&known));
        info.extend(shown.cluster_info.as_deref());
        let now_s = Moment::now().unix_ms as f64 / 1000.0;
        let (form, kind) = match open {
            true => (
                Form::Open,
                "application/openmetrics-text; version=1.0.0; charset=utf-8",
            ),
            false => (Form::Plain, "text/plain; version=0.0.4; charset=utf-8"),
        };
        let text = metrics::render(&info, &beside, now_s, form, |name| {
            let mut names = commands().all().iter();
            let Some(id) = names.position(|command| command.name == name) else {
                return Vec::new();
            };
            match known.get(&id) {
                Some(durations) => Histogram::by_power_of_two_us(durations),
                None => Histogram::by_power_of_two_us(&self.server.observatory.durations(id)),
            }
        });
        whole(StatusCode::OK, kind, text)
    }

    /// The last hour, then each second as it comes.
    fn events(&self, who: Credentials, peer: SocketAddr, may_see_data: bool) -> Reply {
        let (page, live) = channel(BEHIND_MAX);
        let mut watched = self.watched();
        let mut first = self.state(&watched, &who);
        first["history"] = watched.history.json();
        // The dashboard polls these two routes, and each refused request would add to ACL LOG.
        let may = |command| self.door.check(&who, command).is_ok();
        let may_see_keys = may_see_data && may(HOT_KEYS);
        first["permitted"] =
            json!({ "keys": may_see_keys, "nodes": may(NODES), "migrations": may(MIGRATIONS) });
        let _ = page.try_send(Bytes::from(format!("data: {first}\n\n")));
        watched.pages.push(Subscriber {
            events: page,
            who,
            peer,
        });
        let mut reply = whole(StatusCode::OK, "text/event-stream", Bytes::new());
        *reply.body_mut() = Content::Live(live);
        reply
    }
}

/// Whether a client accepts OpenMetrics but not the Prometheus text format. Prometheus accepts both and gets the latter: dashboards
/// written for the exporter select `quantile="99.9"`, which OpenMetrics forbids.
fn needs_open_metrics<T>(request: &Request<T>) -> bool {
    let headers = request.headers().get_all(ACCEPT).iter();
    let ranges = headers.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    let accepted: Vec<&str> = ranges
        .filter_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            let media_type = parts.next()?;
            let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
            (weight != Some(0.0)).then_some(media_type)
        })
        .collect();
    let accepts = |wanted: &str| accepted.iter().any(|one| one.eq_ignore_ascii_case(wanted));
    accepts("application/openmetrics-text") && !accepts("text/plain")
}

fn ask_for_login(text: &'static str) -> Reply {
    let mut reply = plain(StatusCode::UNAUTHORIZED, text);
    let realm = HeaderValue::from_static("Basic realm=\"Slotwise\", charset=\"UTF-8\"");
    reply.headers_mut().insert("www-authenticate", realm);
    reply
}

fn turned_away(why: Refused) -> Reply {
    match why {
        Refused::Password => ask_for_login("Log in as a user of this server.\n"),
        Refused::Permission => plain(
            StatusCode::FORBIDDEN,
            "This user lacks the ACL permission for the command that this endpoint runs.\n",
        ),
        Refused::Later => plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "Unavailable while the server is loading data or running a script over its time limit.\n",
        ),
        Refused::Silence => plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "The server did not answer in time.\n",
        ),
    }
}

/// Whether `protected-mode` excludes this peer.
fn is_protected(shown: &Shown, peer: SocketAddr) -> bool {
    !shown.config.protected_mode.admits(peer.ip()) && door::check(&shown.users, &None, INFO).is_ok()
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

/// Whether a client has to speak TLS: passwords must not cross a network in plain text where clients may not use it either.
fn needs_tls((port, tls_port): (u16, u16), peer: SocketAddr) -> bool {
    port == 0 && tls_port != 0 && !is_loopback(peer.ip())
}

/// Whether the request was meant for this server. A page from elsewhere can make a browser on this machine ask it under a name
/// that suddenly stands for this machine; then the name is neither localhost nor an address.
fn is_meant<T>(request: &Request<T>, peer: SocketAddr) -> bool {
    if !is_loopback(peer.ip()) {
        return true;
    }
    let host = request.headers().get(HOST);
    let host = host
        .and_then(|host| host.to_str().ok())
        .unwrap_or("localhost");
    let host = match host.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => host,
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}

fn credentials<T>(request: &Request<T>) -> Credentials {
    let header = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (kind, encoded) = header.split_once(' ')?;
    if !kind.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let decoded = String::from_utf8(decoded).ok()?;
    let (user, password) = decoded.split_once(':')?;
    let user = if user.is_empty() { "default" } else { user };
    Some((user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::builder();
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).expect("a request")
    }

    #[test]
    fn a_user_and_his_password_come_in_one_header() {
        let read = |value| credentials(&request(&[("authorization", value)]));
        let joe = Some(("joe".to_owned(), "a:b".to_owned()));
        assert_eq!(read("Basic am9lOmE6Yg=="), joe);
        assert_eq!(
            read("basic OnNlY3JldA=="),
            Some(("default".to_owned(), "secret".to_owned()))
        );
        for wrong in ["Bearer x", "Basic !", "Basic am9l"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn other_machines_need_tls_where_clients_do() {
        let here = SocketAddr::from(([127, 0, 0, 1], 5000));
        let elsewhere = SocketAddr::from(([10, 0, 0, 9], 5000));
        assert!(needs_tls((0, 6380), elsewhere) && !needs_tls((0, 6380), here));
        assert!(
            !needs_tls((6379, 6380), elsewhere),
            "clients may use plain text"
        );
        assert!(!needs_tls((0, 0), elsewhere), "only a unix socket is left");
    }

    #[test]
    fn a_browser_on_this_machine_is_served_under_this_machines_names_only() {
        let here = SocketAddr::from(([127, 0, 0, 1], 5000));
        let elsewhere = SocketAddr::from(([10, 0, 0, 9], 5000));
        for host in ["localhost:9121", "127.0.0.1:9121", "[::1]:9121", "10.0.0.1"] {
            assert!(is_meant(&request(&[("host", host)]), here), "{host}");
        }
        let named = request(&[("host", "slotwise.example:9121")]);
        assert!(!is_meant(&named, here) && is_meant(&named, elsewhere));
    }
}
