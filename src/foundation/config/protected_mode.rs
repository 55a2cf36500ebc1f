//! The addresses that protected mode admits while a server has no password.

use std::net::IpAddr;

use super::ProtectedMode;

impl ProtectedMode {
    /// Whether a client with this address is served without a password.
    pub fn admits(self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        match self {
            ProtectedMode::Yes => ip.is_loopback(),
            ProtectedMode::Private => ip.is_loopback() || is_private(ip),
            ProtectedMode::No => true,
        }
    }
}

/// Whether an address is private, link-local or behind carrier-grade NAT, so that it cannot come from the internet.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let is_carrier_grade_nat = matches!(ip.octets(), [100, 64..=127, _, _]);
            ip.is_private() || ip.is_link_local() || is_carrier_grade_nat
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mode_admits_its_addresses() {
        let loopback = "127.0.0.1 127.9.9.9 ::1 ::ffff:127.0.0.1";
        let private = "10.0.0.1 172.16.0.1 172.31.255.255 192.168.1.1 169.254.0.1 100.64.0.0 100.127.255.255 fd00::1 fc00::1 fe80::1 \
                       ::ffff:10.0.0.1";
        let public = "203.0.113.5 172.15.255.255 172.32.0.0 100.63.255.255 100.128.0.0 2001:db8::1 ::ffff:203.0.113.5";
        let modes = [
            ProtectedMode::Yes,
            ProtectedMode::Private,
            ProtectedMode::No,
        ];
        for (addresses, expected) in [
            (loopback, [true, true, true]),
            (private, [false, true, true]),
            (public, [false, false, true]),
        ] {
            for address in addresses.split_whitespace() {
                let ip = address.parse().expect("it is an address");
                assert_eq!(modes.map(|mode| mode.admits(ip)), expected, "{address}");
            }
        }
    }
}
