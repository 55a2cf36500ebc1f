//! An administrator who changes the users of a standalone group during the faults, and checks that acknowledged changes hold.
//!
//! Changes are never saved here, so they exist only in the memory of the members. The check therefore follows the *holders* of each
//! change: the processes that were in sync when it was acknowledged.

use std::cell::Cell;

use kernel::{MS, SECOND};

use crate::connection::{Connection, Reply};
use crate::executor::{now, random, sleep};
use crate::group;
use crate::world::{Result, World, note};

const USERS: usize = 3;

/// The key pattern of a user, which each change makes unique, or `None` if the user does not exist.
type Definition = Option<String>;

/// A change that a member has acknowledged.
struct Acknowledged {
    definition: Definition,
    /// The member that was sent the command.
    host: usize,
    /// The holders, each with the number of processes that had ended on its machine before the command.
    holders: Vec<(usize, u64)>,
}

struct User {
    name: String,
    last: Option<Acknowledged>,
    /// The changes without a reply. Each may take effect at any later time.
    uncertain: Vec<Definition>,
}

/// The users of one round.
pub struct Administrator<'a> {
    world: &'a World,
    users: Vec<User>,
}

impl Acknowledged {
    /// How many holders are still running.
    fn survivors(&self, world: &World) -> usize {
        let is_running = |(host, exits): &&(usize, u64)| {
            let machine = world.machine(*host);
            machine.is_running() && machine.exits.get() == *exits
        };
        self.holders.iter().filter(is_running).count()
    }

    /// Whether every serving primary must have the change. One that has restarted needs a majority to be promoted, and gets the
    /// change from any holder in that majority.
    fn is_guaranteed(&self, world: &World) -> bool {
        let survivors = self.survivors(world);
        survivors == self.holders.len() || 2 * survivors > world.machines.len()
    }
}

impl User {
    /// Checks the definition that a member has.
    fn check(&self, host: usize, found: &Definition) -> Result {
        match &self.last {
            Some(last) if last.definition != *found && !self.uncertain.contains(found) => {
                Err(format!(
                    "node {host} has the user {} as {found:?}, but node {} has acknowledged {:?}",
                    self.name, last.host, last.definition
                ))
            }
            _ => Ok(()),
        }
    }
}

/// The definition in a reply to ACL GETUSER.
fn definition_in(reply: &Reply) -> Definition {
    let mut fields = reply.items().chunks(2);
    let keys = fields.find(|field| field[0].text() == "keys")?;
    Some(keys[1].text().to_owned())
}

impl<'a> Administrator<'a> {
    pub fn new(world: &'a World) -> Self {
        let user = |number| User {
            name: format!("user-{}-{number}", now()),
            last: None,
            uncertain: Vec::new(),
        };
        Administrator {
            world,
            users: (0..USERS).map(user).collect(),
        }
    }

    /// Alternates between checks and changes until the round ends.
    pub async fn run(&mut self, is_done: &Cell<bool>) {
        while !is_done.get() {
            if let Some((host, mut connection)) = group::discover(self.world).await
                && self.check_primary(host, &mut connection).await.is_some()
            {
                // Procedures that go from member to member send their commands to replicas too.
                match random(|random| random.one_in(4)) {
                    true => {
                        let host = self.world.random_host();
                        self.change(host, &mut Connection::open(host)).await
                    }
                    false => self.change(host, &mut connection).await,
                }
            }
            sleep(20 * MS..200 * MS).await;
        }
    }

    /// Reads all users from a primary. An acknowledged write before that shows that it serves.
    async fn check_primary(&self, host: usize, connection: &mut Connection) -> Option<()> {
        let deadline = now() + 300 * MS;
        connection.call("SELECT 5", deadline).await?;
        let written = connection.call("SET administrator 1", deadline).await?;
        (written.text() == "OK").then_some(())?;
        for user in &self.users {
            let command = format!("ACL GETUSER {}", user.name);
            let found = definition_in(&connection.call(&command, deadline).await?);
            let last = user.last.as_ref();
            let Some(last) = last.filter(|last| last.is_guaranteed(self.world)) else {
                continue;
            };
            if let Err(violation) = user.check(host, &found) {
                self.world.fail(&violation);
            }
            if last.survivors(self.world) < last.holders.len() && last.host != host {
                note(format!(
                    "node {host} has taken over with the user {}",
                    user.name
                ));
            }
        }
        Some(())
    }

    /// Creates, replaces or deletes one user.
    async fn change(&mut self, host: usize, connection: &mut Connection) {
        let world = self.world;
        let user = &mut self.users[random(|random| random.index(USERS))];
        let name = &user.name;
        let definition = random(|random| !random.one_in(3)).then(|| format!("~{}", now()));
        let command = match &definition {
            Some(pattern) => format!("ACL SETUSER {name} reset on >secret {pattern} +get"),
            None => format!("ACL DELUSER {name}"),
        };
        let exits: Vec<u64> = (world.machines.iter())
            .map(|machine| machine.exits.get())
            .collect();
        // An empty member cannot know yet that its group exists, and changes its users as a single server does.
        let deadline = now() + 2 * SECOND;
        let before = connection.call("INFO group", deadline).await;
        if before.is_none_or(|info| matches!(info.field("group_epoch"), "" | "0")) {
            return;
        }
        match connection.call(&command, deadline).await {
            Some(Reply::Error(error)) if error.contains("No user was changed") => {}
            None | Some(Reply::Error(_)) => {
                note(format!(
                    "node {host} may have changed the user {name} to {definition:?}"
                ));
                user.uncertain.push(definition);
            }
            Some(_) => {
                note(format!(
                    "node {host} has changed the user {name} to {definition:?}"
                ));
                let info = connection.call("INFO group", now() + 300 * MS).await;
                // Without a current list, any member may be a holder that the group relies on.
                let holders = match info.filter(|info| info.field("group_state") == "ok") {
                    Some(info) => group::in_sync(&info),
                    None => Vec::new(),
                };
                user.last = holders.contains(&host).then(|| Acknowledged {
                    definition,
                    host,
                    holders: (holders.iter().map(|&holder| (holder, exits[holder - 1]))).collect(),
                });
            }
        }
    }

    /// After the recovery: all members must have the same users, and every change of which a holder is still running.
    pub async fn check_members(&self) {
        let world = self.world;
        let attempt = async || {
            for user in &self.users {
                let command = format!("ACL GETUSER {}", user.name);
                let has_survivor =
                    (user.last.as_ref()).is_some_and(|last| last.survivors(world) > 0);
                let mut first = None;
                for host in world.setup.hosts() {
                    let found = definition_in(&world.call(host, &command).await?);
                    if has_survivor {
                        user.check(host, &found)?;
                    }
                    if *first.get_or_insert_with(|| found.clone()) != found {
                        return Err(format!("the members disagree on the user {}", user.name));
                    }
                }
            }
            Ok(())
        };
        world.eventually(attempt).await;
    }
}
