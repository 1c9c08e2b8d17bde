//! Searches for a valid order of a problem's steps, each of which is one operation. The search uses the algorithm
//! of Wing and Gong, with Lowe's memoization of visited states.
//!
//! The requests and answers are in a doubly linked list, in the order of real time. A step may come next if its
//! request precedes the first answer in the list. The request and the answer of this step are then removed from the
//! list, and reinserted if the remaining steps cannot be ordered.
//!
//! Open steps have no answer. They are in a separate list and are tried after the others, because most of them
//! never took effect. An open step is needed only if a later step has seen its effect. [`Search::hopeful`] rejects
//! an order as soon as the open step would come too late for this.
//!
//! The budget counts steps, not time, so the same history has the same verdict on every machine.

use std::collections::BTreeSet;

use super::model::{Cell, FIRST_REVISION, NOTHING, Problem, SOMETHING};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Linearizable,
    Not,
    /// The budget was exhausted before the search had found a valid order, or had proved that there is none.
    Undecided,
}

/// Searches for a valid order. `budget` is the number of steps that may be tried; the steps that were tried are
/// deducted from it.
pub(super) fn search(problem: &Problem, budget: &mut u64) -> Verdict {
    Search::new(problem).run(budget)
}

struct Search<'a> {
    problem: &'a Problem,
    /// The nodes of both lists. Node 0 is the head of each list; the other nodes are requests and answers.
    nodes: Vec<Node>,
    /// The requests and answers of the steps that were answered.
    known: List,
    /// The requests of the open steps.
    open: List,
    state: Vec<Cell>,
    /// The lowest revision that the store can have after the steps so far.
    revision: i64,
    ranked_done: usize,
    /// For each key, how many of the steps so far touch the key and have a known revision.
    touches: Vec<usize>,
    done: Vec<bool>,
    remaining: usize,
    path: Vec<Frame>,
    undo: Vec<(usize, Cell)>,
    /// The visited states. Each of them is on the current path, or is known to lead to no valid order.
    memo: BTreeSet<Memo>,
}

#[derive(Clone, Copy)]
struct Node {
    step: usize,
    at: usize,
    is_answer: bool,
}

struct Frame {
    node: usize,
    revision: i64,
    undo: usize,
}

/// A visited state: the completed steps, the state of the keys, and the revision. Steps with a known revision are
/// always completed in the same order, so their number is enough.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Memo {
    /// A digest of all other fields. It is the first field, so that most comparisons need no other field.
    digest: u64,
    ranked_done: usize,
    revision: i64,
    free_done: Box<[u64]>,
    state: Box<[Cell]>,
}

impl<'a> Search<'a> {
    fn new(problem: &'a Problem) -> Search<'a> {
        let mut known = Vec::new();
        let mut open = Vec::new();
        for (step, s) in problem.steps.iter().enumerate() {
            match s.answered {
                Some(at) => {
                    known.push(Node { step, at: s.asked, is_answer: false });
                    known.push(Node { step, at, is_answer: true });
                }
                None => open.push(Node { step, at: s.asked, is_answer: false }),
            }
        }
        known.sort_by_key(|node| node.at);
        open.sort_by_key(|node| node.at);
        let mut nodes = vec![Node { step: usize::MAX, at: 0, is_answer: false }];
        nodes.extend(&known);
        nodes.extend(&open);
        Search {
            problem,
            known: List::new(1..known.len() + 1, nodes.len()),
            open: List::new(known.len() + 1..nodes.len(), nodes.len()),
            nodes,
            state: vec![Cell::default(); problem.keys],
            revision: FIRST_REVISION,
            ranked_done: 0,
            touches: vec![0; problem.keys],
            done: vec![false; problem.steps.len()],
            remaining: known.len() / 2,
            path: Vec::new(),
            undo: Vec::new(),
            memo: BTreeSet::new(),
        }
    }

    fn run(&mut self, budget: &mut u64) -> Verdict {
        let answers = self.answers();
        let mut node = self.known.next[0];
        let mut in_open = false;
        while self.remaining > 0 {
            // First try the answered steps that may come next, then the open steps. If none of them is left,
            // backtrack.
            if !in_open && (node == 0 || self.nodes[node].is_answer) {
                in_open = true;
                node = self.open.next[0];
            }
            if in_open && (node == 0 || self.nodes[node].at > self.first_answer()) {
                let Some(frame) = self.path.pop() else { return Verdict::Not };
                self.take_back(&frame, &answers);
                node = frame.node;
                in_open = self.is_open(node);
                node = if in_open { self.open.next[node] } else { self.known.next[node] };
                continue;
            }
            if *budget == 0 {
                return Verdict::Undecided;
            }
            *budget -= 1;
            if self.go(node, &answers) {
                in_open = false;
                node = self.known.next[0];
            } else {
                node = if in_open { self.open.next[node] } else { self.known.next[node] };
            }
        }
        Verdict::Linearizable
    }

    /// For each step, the node of its answer; 0 if the step has no answer.
    fn answers(&self) -> Vec<usize> {
        let mut answers = vec![0; self.problem.steps.len()];
        for (node, n) in self.nodes.iter().enumerate().filter(|(_, n)| n.is_answer) {
            answers[n.step] = node;
        }
        answers
    }

    fn is_open(&self, node: usize) -> bool {
        self.problem.steps[self.nodes[node].step].answered.is_none()
    }

    fn first_answer(&self) -> usize {
        let mut node = self.known.next[0];
        while !self.nodes[node].is_answer {
            node = self.known.next[node];
        }
        self.nodes[node].at
    }

    /// Makes the step of this node the next one in the order. Returns false, and changes nothing, if the step
    /// cannot come next, leads to a visited state, or makes a valid order impossible.
    fn go(&mut self, node: usize, answers: &[usize]) -> bool {
        let Some(revision) = self.possible(self.nodes[node].step) else { return false };
        let frame = Frame { node, revision: self.revision, undo: self.undo.len() };
        self.revision = revision;
        self.take(node, answers);
        if self.hopeful() && self.is_new() {
            self.path.push(frame);
            return true;
        }
        self.take_back(&frame, answers);
        false
    }

    /// The revision of the store after this step; `None` if the step cannot come next.
    fn possible(&self, number: usize) -> Option<i64> {
        let step = &self.problem.steps[number];
        let writes = !step.wrote.is_empty();
        let next = self.problem.ranked.get(self.ranked_done).copied();
        if step.ranked() && next != Some(number) || step.twin.is_some_and(|twin| !self.done[twin]) {
            return None;
        }
        let sees = |(key, cell, told): &(usize, Cell, bool)| {
            let here = self.state[*key];
            match cell.value {
                SOMETHING => here.value != NOTHING,
                value => here.value == value && (!told || here.version == cell.version),
            }
        };
        if !step.saw.iter().all(sees) {
            return None;
        }
        let revision = match (step.ranked(), writes) {
            (true, _) => step.revision,
            (false, false) => return Some(self.revision),
            // A write without a known revision gets the lowest possible one: every order that continues from a
            // higher revision also continues from this one. If this revision is higher than that of `next`, the
            // step must come after `next`.
            (false, true) => self.problem.untold_from(self.revision.max(step.floor) + 1),
        };
        let bound = next.map_or(i64::MAX, |next| self.problem.steps[next].revision);
        let behind = if writes && step.ranked() { revision > self.revision } else { revision >= self.revision };
        // The revisions between the current one and that of this step may include some without a known writer. Only
        // unanswered writes outside of this problem can have made these.
        let skipped = self.problem.untold_from(self.revision + 1);
        let lacks_writer =
            skipped < revision + i64::from(!writes) && self.problem.strangers.is_none_or(|floor| floor >= skipped);
        (behind && revision <= bound && !lacks_writer).then_some(revision)
    }

    fn take(&mut self, node: usize, answers: &[usize]) {
        let number = self.nodes[node].step;
        let step = &self.problem.steps[number];
        for (key, value) in &step.wrote {
            let cell = self.state[*key];
            self.undo.push((*key, cell));
            let version = if *value == NOTHING { 0 } else { cell.version + 1 };
            self.state[*key] = Cell { value: *value, version };
        }
        self.done[number] = true;
        if step.ranked() {
            self.ranked_done += 1;
            step.keys.iter().for_each(|key| self.touches[*key] += 1);
        }
        if step.answered.is_some() {
            self.remaining -= 1;
            self.known.lift(node);
            self.known.lift(answers[number]);
        } else {
            self.open.lift(node);
        }
    }

    fn take_back(&mut self, frame: &Frame, answers: &[usize]) {
        let number = self.nodes[frame.node].step;
        let step = &self.problem.steps[number];
        if step.answered.is_some() {
            self.remaining += 1;
            self.known.put_back(answers[number]);
            self.known.put_back(frame.node);
        } else {
            self.open.put_back(frame.node);
        }
        if step.ranked() {
            self.ranked_done -= 1;
            step.keys.iter().for_each(|key| self.touches[*key] -= 1);
        }
        self.done[number] = false;
        for (key, cell) in self.undo.drain(frame.undo..).rev() {
            self.state[key] = cell;
        }
        self.revision = frame.revision;
    }

    /// Checks whether each key can still get the state that its next reader has seen. This reader is the next step
    /// with a known revision that reads the key. Before the reader, the key can be written only by puts with a
    /// known revision, and by steps without a known revision. The last of these writes must write the value that
    /// the reader has seen. So there are three possibilities:
    ///
    /// * The key has this value already, and no put with a known revision precedes the reader.
    /// * The last put with a known revision before the reader writes the value.
    /// * A remaining step without a known revision writes the value, and can get a revision before that of the
    ///   reader.
    ///
    /// The key's version must match too. It grows with each put, unless a delete without a known revision resets
    /// it.
    fn hopeful(&self) -> bool {
        (0..self.problem.keys).all(|key| {
            let ahead = &self.problem.ahead[key][self.touches[key]];
            let Some((seen, told, revision)) = ahead.seen else { return true };
            let here = self.state[key];
            let in_time = |step: usize| {
                let from = self.revision.max(self.problem.steps[step].floor) + 1;
                !self.done[step] && self.problem.untold_from(from) <= revision
            };
            let left = || self.problem.writers[key].iter().filter(|(step, _)| in_time(*step));
            if ahead.last.unwrap_or(here.value) != seen.value {
                return left().any(|(_, value)| *value == seen.value);
            }
            let version = here.version + ahead.puts;
            if !told || version == seen.version || left().any(|(_, value)| *value == NOTHING) {
                return true;
            }
            // The version does not match. If it is too low, a step without a known revision can still put the key.
            // If no put with a known revision follows, this step must write the value that the key already has.
            version < seen.version && left().any(|(_, value)| ahead.puts > 0 || *value == seen.value)
        })
    }

    fn is_new(&mut self) -> bool {
        if self.problem.free.is_empty() {
            // If all revisions are known, there is only one order, and no state is visited twice.
            return true;
        }
        let mut free_done = vec![0u64; self.problem.free.len().div_ceil(64)].into_boxed_slice();
        for (nth, step) in self.problem.free.iter().enumerate().filter(|(_, step)| self.done[**step]) {
            assert!(!self.problem.steps[*step].ranked());
            free_done[nth / 64] |= 1 << (nth % 64);
        }
        let mut digest = mix(self.ranked_done as u64, self.revision as u64);
        for word in &free_done {
            digest = mix(digest, *word);
        }
        for cell in &self.state {
            digest = mix(digest, u64::from(cell.value) << 32 | u64::from(cell.version));
        }
        let state = self.state.clone().into_boxed_slice();
        self.memo.insert(Memo { digest, ranked_done: self.ranked_done, revision: self.revision, free_done, state })
    }
}

/// A doubly linked ring of nodes, whose head is node 0. A removed node keeps the links to its neighbours. So
/// removed nodes can be reinserted, in the reverse order of their removal.
struct List {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl List {
    fn new(nodes: std::ops::Range<usize>, all: usize) -> List {
        let mut list = List { next: vec![0; all], previous: vec![0; all] };
        let mut last = 0;
        for node in nodes {
            list.next[last] = node;
            list.previous[node] = last;
            last = node;
        }
        list.next[last] = 0;
        list.previous[0] = last;
        list
    }

    fn lift(&mut self, node: usize) {
        let (next, previous) = (self.next[node], self.previous[node]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn put_back(&mut self, node: usize) {
        let (next, previous) = (self.next[node], self.previous[node]);
        self.next[previous] = node;
        self.previous[next] = node;
    }
}

fn mix(a: u64, b: u64) -> u64 {
    let x = (a.rotate_left(29) ^ b).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x ^ (x >> 31)
}
