//! Finds the passwords among the arguments of a request, so that MONITOR and the command logs can hide them.
//!
//! Few commands take a password, and each has its own place for it. Its declaration names one of the functions here.

use smallvec::SmallVec;

use crate::table::Registered;
use slotwise_foundation::config;
use slotwise_foundation::resp::request::Args;

/// Places of arguments that must not be shown.
pub type Secrets = SmallVec<usize, 4>;

/// Which arguments of a request are secrets.
pub fn of_request(command: &Registered, args: &Args<'_>) -> Secrets {
    command
        .spec
        .secrets
        .map_or_else(Secrets::new, |find| find(args))
}

/// The user name and the password of AUTH.
pub fn of_auth(args: &Args<'_>) -> Secrets {
    if args.len() <= 3 {
        (1..args.len()).collect()
    } else {
        Secrets::new()
    }
}

/// All arguments of a subcommand, such as the name and the rules of ACL SETUSER.
pub fn after_subcommand(args: &Args<'_>) -> Secrets {
    (2..args.len()).collect()
}

/// The values that CONFIG SET gives to sensitive directives.
pub fn of_config_set(args: &Args<'_>) -> Secrets {
    (2..args.len().saturating_sub(1))
        .step_by(2)
        .filter(|place| config::is_sensitive(args.get(*place)))
        .map(|place| place + 1)
        .collect()
}

/// The arguments of the option AUTH of HELLO.
pub fn of_hello(args: &Args<'_>) -> Secrets {
    let mut secrets = Secrets::new();
    let mut place = 2;
    while place < args.len() {
        let more = args.len() - 1 - place;
        if args.is(place, "AUTH") && more >= 2 {
            secrets.extend([place + 1, place + 2]);
            place += 3;
        } else if args.is(place, "SETNAME") && more >= 1 {
            place += 2;
        } else {
            break;
        }
    }
    secrets
}

/// The arguments of the options AUTH and AUTH2 of MIGRATE.
pub fn of_migrate(args: &Args<'_>) -> Secrets {
    let mut secrets = Secrets::new();
    let mut place = 6;
    while place < args.len() {
        let words = if args.is(place, "AUTH") {
            1
        } else if args.is(place, "AUTH2") {
            2
        } else if args.is(place, "COPY") || args.is(place, "REPLACE") {
            0
        } else {
            break; // KEYS and whatever follows it
        };
        let end = (place + words).min(args.len() - 1);
        secrets.extend(place + 1..=end);
        place += words + 1;
    }
    secrets
}
