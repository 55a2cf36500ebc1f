//! `redis://user:password@host:port/db`, and `rediss://` for TLS. Every part is optional.

/// The parts of a URI.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Uri {
    /// The scheme asks for TLS.
    pub tls: bool,
    /// The ACL user.
    pub user: Option<String>,
    /// The password, percent-decoded.
    pub password: Option<String>,
    /// A host name or an IP address.
    pub host: Option<String>,
    /// The port; 6379 by default.
    pub port: u16,
    /// The database.
    pub db: Option<String>,
}

impl Uri {
    /// An error never quotes the whole URI, which may hold a password.
    pub fn parse(text: &str) -> Result<Uri, String> {
        let (tls, rest) = match text.split_once("://") {
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            _ => return Err("The URI must start with redis:// or rediss://".to_owned()),
        };
        let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (address, db) = address.split_once('/').unwrap_or((address, ""));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        // An IPv6 address is in brackets, since it has colons itself.
        let bracketed = address.strip_prefix('[');
        let (host, port) = match bracketed.and_then(|address| address.split_once(']')) {
            Some((host, "")) => (host, "6379"),
            Some((host, port)) => (host, port.trim_start_matches(':')),
            None => address.split_once(':').unwrap_or((address, "6379")),
        };
        Ok(Uri {
            tls,
            user: (!user.is_empty()).then(|| percent_decode(user)),
            password: (!login.is_empty()).then(|| percent_decode(password)),
            host: (!host.is_empty()).then(|| host.to_owned()),
            port: port
                .parse()
                .map_err(|_| "The port in the URI must be a number up to 65535".to_owned())?,
            db: (!db.is_empty()).then(|| db.to_owned()),
        })
    }
}

/// A `%` without two hexadecimal digits stands for itself.
fn percent_decode(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut parts = text.split('%');
    bytes.extend(parts.next().unwrap_or_default().as_bytes());
    for part in parts {
        let code = part
            .get(..2)
            .filter(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit())) // a sign would pass as a digit
            .and_then(|code| u8::from_str_radix(code, 16).ok());
        match code {
            Some(byte) => {
                bytes.push(byte);
                bytes.extend(&part.as_bytes()[2..]);
            }
            None => bytes.extend(format!("%{part}").as_bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_read() {
        let expected = Uri {
            tls: true,
            user: Some("joe".into()),
            password: Some("p".into()),
            host: Some("::1".into()),
            port: 7001,
            db: Some("3".into()),
        };
        assert_eq!(Uri::parse("rediss://joe:p@[::1]:7001/3"), Ok(expected));
    }

    #[test]
    fn the_password_is_percent_decoded() {
        let uri = Uri::parse("redis://:p%40s%2Fs:%+1%@[::1]/1").unwrap();
        assert_eq!((uri.tls, uri.port, uri.user), (false, 6379, None));
        assert_eq!(uri.password.as_deref(), Some("p@s/s:%+1%"));
    }
}
