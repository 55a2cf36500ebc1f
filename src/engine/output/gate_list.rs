//! The list of a core's closed disk gates, and the order in which they release output.
//!
//! Each round puts its new output behind one gate. The logs of different shards reach the disk in any order, so the gates open in any
//! order. But a connection's output must be sent in the order in which it was written. So when a gate opens while an older gate still
//! holds output of the same connection, the older gate takes over the newer output.
//!
//! [`GateList`] identifies connections by their places and output by block numbers, and changes neither. That lets the test below check
//! it against a model with random histories.

use slotwise_shard::mesh::Place;

/// One closed gate, with the output and the other work that it holds.
pub(crate) struct Gate<T> {
    /// The connections whose output is held, each with the number of blocks that it had written when the gate was added.
    pub outputs: Vec<(Place, u64)>,
    /// The condition of the gate, and the work other than output that it holds.
    pub payload: T,
}

/// All closed gates, the oldest first.
pub(crate) struct GateList<T> {
    closed: Vec<Gate<T>>,
}

/// What the gates that have just opened release.
pub(crate) struct Opened<T> {
    /// One entry for each connection of each opened gate. It has the number of blocks that may now be sent, or `None` if an older gate
    /// still holds output of that connection.
    pub outputs: Vec<(Place, Option<u64>)>,
    /// The payloads of the opened gates, the oldest first.
    pub payloads: Vec<T>,
}

impl<T> Default for GateList<T> {
    fn default() -> Self {
        GateList { closed: Vec::new() }
    }
}

impl<T> GateList<T> {
    /// Whether there are no closed gates.
    pub fn is_empty(&self) -> bool {
        self.closed.is_empty()
    }

    /// The payloads of the closed gates, the oldest first.
    pub fn payloads(&self) -> impl Iterator<Item = &T> {
        self.closed.iter().map(|gate| &gate.payload)
    }

    /// The number of closed gates that hold output of a connection.
    #[cfg(debug_assertions)]
    pub fn count_holding(&self, place: Place) -> usize {
        let outputs = self.closed.iter().flat_map(|gate| &gate.outputs);
        outputs.filter(|(holder, _)| *holder == place).count()
    }

    /// Adds a closed gate, which becomes the newest.
    pub fn push(&mut self, gate: Gate<T>) {
        self.closed.push(gate);
    }

    /// Removes all gates for which `is_open` returns true, and returns what they release.
    pub fn open(&mut self, mut is_open: impl FnMut(&mut Gate<T>) -> bool) -> Opened<T> {
        let mut opened = Opened {
            outputs: Vec::new(),
            payloads: Vec::new(),
        };
        let mut index = 0;
        while index < self.closed.len() {
            if !is_open(&mut self.closed[index]) {
                index += 1;
                continue;
            }
            let Gate { outputs, payload } = self.closed.remove(index);
            opened.payloads.push(payload);
            for (place, blocks) in outputs {
                let mut older = self.closed[..index].iter_mut().rev();
                let held = older.find_map(|gate| {
                    let mut outputs = gate.outputs.iter_mut();
                    outputs.find(|(other, _)| *other == place)
                });
                let may_leave = match held {
                    // An older gate still holds output of this connection, so it takes over these blocks too.
                    Some((_, older_blocks)) => {
                        *older_blocks = blocks.max(*older_blocks);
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
        let mut gates = GateList::default();
        for (payload, outputs) in [
            (0, vec![(place(1), 1)]),
            (1, vec![(place(1), 2), (place(2), 1)]),
        ] {
            gates.push(Gate { outputs, payload });
        }
        let opened = gates.open(|gate| gate.payload == 1);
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
            let mut gates = GateList::default();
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
                        payload: number,
                    });
                } else {
                    for open in &mut is_open {
                        *open |= random.below(4) == 0;
                    }
                    for (place, to) in gates.open(|gate| is_open[gate.payload]).outputs {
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
