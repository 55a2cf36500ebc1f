//! Gates hold back replies until the data that they depend on is written (slow disks, uncommitted transactions).
//!
//! Each turn puts the output that it adds behind one gate. Logs reach the disk in any order, so gates open in any order, but a
//! connection's output is sent in the order in which it was written: output behind an open gate waits for the older gates that
//! hold output of the same connection. [`Gates`] knows connections by their places and output by its number of blocks, and
//! touches neither; a model with random histories checks it below.

use slotwise_shard::mesh::Place;

/// Output and other work that is released when a condition holds.
pub(crate) struct Gate<T> {
    /// Connections, each with the number of blocks of output that were written when the gate was made.
    pub outputs: Vec<(Place, u64)>,
    /// The condition, and what else is released with the output.
    pub rest: T,
}

/// All closed gates, the oldest first.
pub(crate) struct Gates<T> {
    shut: Vec<Gate<T>>,
}

/// What the gates that have just opened release.
pub(crate) struct Opened<T> {
    /// For each connection of an open gate: up to which block its output may be sent, or `None` while an older gate holds it.
    pub outputs: Vec<(Place, Option<u64>)>,
    /// What else these gates held, the oldest first.
    pub rests: Vec<T>,
}

impl<T> Default for Gates<T> {
    fn default() -> Self {
        Gates { shut: Vec::new() }
    }
}

impl<T> Gates<T> {
    /// Whether no gate is closed.
    pub fn is_empty(&self) -> bool {
        self.shut.is_empty()
    }

    /// What the closed gates hold beside output, the oldest first.
    pub fn rests(&self) -> impl Iterator<Item = &T> {
        self.shut.iter().map(|gate| &gate.rest)
    }

    /// Adds a gate.
    pub fn push(&mut self, gate: Gate<T>) {
        self.shut.push(gate);
    }

    /// Opens all gates whose condition holds.
    pub fn open(&mut self, mut is_open: impl FnMut(&mut Gate<T>) -> bool) -> Opened<T> {
        let mut opened = Opened {
            outputs: Vec::new(),
            rests: Vec::new(),
        };
        let mut at = 0;
        while at < self.shut.len() {
            if !is_open(&mut self.shut[at]) {
                at += 1;
                continue;
            }
            let Gate { outputs, rest } = self.shut.remove(at);
            opened.rests.push(rest);
            for (place, blocks) in outputs {
                let mut older = self.shut[..at].iter_mut().rev();
                let held = older.find_map(|gate| {
                    let mut outputs = gate.outputs.iter_mut();
                    outputs.find(|(other, _)| *other == place)
                });
                let may_leave = match held {
                    // An older gate holds output of this connection: that gate releases this output too.
                    Some((_, to)) => {
                        *to = blocks.max(*to);
                        None
                    }
                    None => Some(blocks),
                };
                opened.outputs.push((place, may_leave));
            }
        }
        opened
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    fn place(index: u32) -> Place {
        Place {
            index,
            generation: 1,
        }
    }

    #[test]
    fn output_waits_for_older_gates_of_its_own_connection_only() {
        let mut gates = Gates::default();
        for (rest, outputs) in [
            (0, vec![(place(1), 1)]),
            (1, vec![(place(1), 2), (place(2), 1)]),
        ] {
            gates.push(Gate { outputs, rest });
        }
        let opened = gates.open(|gate| gate.rest == 1);
        assert_eq!(opened.outputs, [(place(1), None), (place(2), Some(1))]);
        let opened = gates.open(|_| true);
        assert_eq!(opened.outputs, [(place(1), Some(2))], "the later one too");
        assert!(gates.is_empty());
    }

    /// The model keeps every block with its gate: a block may be sent when its gate and those of all earlier blocks of the same
    /// connection are open, and must be sent then.
    #[test]
    fn in_any_order_of_the_logs_output_leaves_as_soon_as_it_may_and_never_before() {
        const CONNECTIONS: u32 = 4;
        for seed in 0..300 {
            let mut random = Random::new(seed);
            let mut gates = Gates::default();
            let mut is_open = Vec::new();
            let mut blocks: Vec<Vec<usize>> = vec![Vec::new(); CONNECTIONS as usize];
            let mut left = vec![0; CONNECTIONS as usize];
            for _ in 0..60 {
                if random.below(2) == 0 {
                    let number = is_open.len();
                    is_open.push(false);
                    let mut outputs = Vec::new();
                    for index in 0..CONNECTIONS {
                        let written = random.below(3);
                        let own = &mut blocks[index as usize];
                        own.extend((0..written).map(|_| number));
                        if written > 0 {
                            outputs.push((place(index), own.len() as u64));
                        }
                    }
                    gates.push(Gate {
                        outputs,
                        rest: number,
                    });
                } else {
                    for open in &mut is_open {
                        *open |= random.below(4) == 0;
                    }
                    for (place, to) in gates.open(|gate| is_open[gate.rest]).outputs {
                        let left = &mut left[place.index as usize];
                        *left = to.unwrap_or(*left);
                    }
                }
                for (own, left) in blocks.iter().zip(&left) {
                    let may_leave = own.iter().take_while(|gate| is_open[**gate]).count();
                    assert_eq!(*left, may_leave as u64, "seed {seed}");
                }
            }
        }
    }
}
