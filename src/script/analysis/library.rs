//! Which objects of a library are mutable, and which functions reach them.
//!
//! A variable is mutable if any function has an instruction that assigns it. A table is mutable if it escapes from any
//! function. A function is stateful if it can reach a mutable object, whether it writes or only reads it, because the other
//! functions run on each core's own copy of the library.

use crate::bytecode::{self, Constant, Op, Prototype};
use crate::heap::{Heap, Object};

use super::flow::Analysis;
use super::{CallCheck, Properties, REFLECTION, WORK_MAX};

/// The work for a whole library, at most.
const LIBRARY_WORK_MAX: usize = 40 * WORK_MAX;

/// The objects of a library, and the bytecode of those that are functions.
#[derive(Default)]
pub(super) struct Library<'a> {
    pub objects: &'a [Object],
    pub prototypes: Vec<Prototype<'a>>,
}

/// Returns the properties of each callback, or `None` if all have to count as stateful.
pub(crate) fn of_library(heap: &Heap, check: Option<CallCheck>) -> Option<Vec<Properties>> {
    let objects = &heap.objects[..];
    let prototypes = objects.iter().map(|object| match object {
        Object::Function { dump, .. } => bytecode::parse(dump),
        _ => Some(Prototype::default()),
    });
    let prototypes = prototypes.collect::<Option<_>>()?;
    let library = Library {
        objects,
        prototypes,
    };
    let mut is_mutable = library.assigned_variables()?;
    let references: Vec<Vec<usize>> = objects.iter().map(Object::references).collect();

    // A result holds only if the tables that it took for constant are, so this repeats until no more become mutable.
    let round_work = references
        .iter()
        .map(|targets| 1 + targets.len())
        .sum::<usize>()
        + heap.callbacks.len();
    let mut work = 0;
    let mut is_unproven = vec![false; objects.len()];
    let results = loop {
        let before = is_mutable.clone();
        let mut analyze = |roots: &[usize], is_callback: bool| {
            let mut analysis = Analysis::new(&library, &mut is_mutable, check);
            let result = match roots {
                _ if work > LIBRARY_WORK_MAX => None,
                [callback] if is_callback => analysis.callback(*callback),
                _ => analysis.untracked(roots),
            };
            work += analysis.work;
            if result.is_none() {
                mark_reachable(&references, roots.to_vec(), &mut is_unproven);
            }
            result
        };
        analyze(&library.untracked(&before), false);
        let results = heap
            .callbacks
            .iter()
            .map(|callback| analyze(&[(*callback)?], true));
        let results: Vec<Option<Properties>> = results.collect();
        for (index, object) in objects.iter().enumerate() {
            is_mutable[index] |= is_unproven[index] && matches!(object, Object::Table { .. });
        }
        work += round_work;
        if is_mutable == before {
            break results;
        }
    };

    let mut referrers = vec![Vec::new(); objects.len()];
    for (index, targets) in references.iter().enumerate() {
        targets
            .iter()
            .for_each(|target| referrers[*target].push(index));
    }
    let mutable = (0..objects.len()).filter(|index| is_mutable[*index]);
    let mut is_stateful = vec![false; objects.len()];
    mark_reachable(&referrers, mutable.collect(), &mut is_stateful);
    let results = heap
        .callbacks
        .iter()
        .zip(results)
        .map(|(callback, result)| match callback {
            Some(index) if is_stateful[*index] => Properties::STATEFUL,
            _ => result.map_or(Properties::UNKNOWN, |first| {
                first.or_confined_by(|| {
                    let callback = callback.filter(|_| work <= LIBRARY_WORK_MAX)?;
                    let mut is_mutable = is_mutable.clone();
                    let mut analysis =
                        Analysis::new(&library, &mut is_mutable, check).with_arguments();
                    let second = analysis.callback(callback);
                    work += analysis.work + objects.len();
                    second
                })
            }),
        });
    Some(results.collect())
}

impl Library<'_> {
    /// The objects that a function may obtain unobserved: the content of mutable variables and tables, and the keys of tables.
    fn untracked(&self, is_mutable: &[bool]) -> Vec<usize> {
        let mut untracked = Vec::new();
        for (object, is_mutable) in self.objects.iter().zip(is_mutable) {
            match object {
                _ if *is_mutable => untracked.extend(object.references()),
                Object::Table { keys, .. } => untracked.extend(keys),
                _ => {}
            }
        }
        untracked
    }

    /// For each object: whether it is a variable that a function assigns, or an iterator. `None` if any function uses
    /// reflection, with which it can keep state in the environment of another.
    fn assigned_variables(&self) -> Option<Vec<bool>> {
        let objects = self.objects.iter();
        let mut is_mutable: Vec<bool> = objects
            .map(|object| matches!(object, Object::Iterator))
            .collect();
        for (object, prototype) in self.objects.iter().zip(&self.prototypes) {
            if let Object::Function { upvalues, .. } = object {
                for (variable, is_assigned) in upvalues.iter().zip(assigned_upvalues(prototype)?) {
                    is_mutable[*variable] |= is_assigned;
                }
            }
        }
        Some(is_mutable)
    }
}

/// For each upvalue: whether the function, or one that is nested in it, assigns it. `None` if one of them uses reflection.
fn assigned_upvalues(function: &Prototype<'_>) -> Option<Vec<bool>> {
    let mut is_assigned = vec![false; function.upvalues];
    let mut code = function.code.iter();
    while let Some(instruction) = code.next() {
        match instruction.op() {
            Op::SetUpvalue => *is_assigned.get_mut(instruction.b())? = true,
            Op::GetGlobal => match function.constants.get(instruction.bx())? {
                Constant::Text(name) if !REFLECTION.contains(name) => {}
                _ => return None,
            },
            Op::Closure => {
                for child_assigns in assigned_upvalues(function.children.get(instruction.bx())?)? {
                    let capture = code.next()?;
                    if child_assigns && capture.op() == Op::GetUpvalue {
                        *is_assigned.get_mut(capture.b())? = true;
                    }
                }
            }
            Op::SetList if instruction.c() == 0 => _ = code.next(), // an operand, not an instruction
            _ => {}
        }
    }
    Some(is_assigned)
}

/// Marks the pending objects, and all that the edges lead to.
fn mark_reachable(edges: &[Vec<usize>], mut pending: Vec<usize>, is_marked: &mut [bool]) {
    while let Some(index) = pending.pop() {
        if !std::mem::replace(&mut is_marked[index], true) {
            pending.extend(&edges[index]);
        }
    }
}
