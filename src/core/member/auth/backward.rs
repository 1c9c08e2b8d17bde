//! Decides whether a user may access a range that ends before it begins, such as from `e` to `b`.
//!
//! Such a range has no keys, and a permission for its begin should be enough. But etcd looks for this permission in an
//! interval tree, and leaves out the subtree of each permission that begins at or after the end of the range, and ends
//! at or before its begin. So the decision depends on the shape of the tree. A txn that one member refuses and another
//! one carries out would make their data differ, so this tree has the same shape: a red-black tree, whose permissions
//! are inserted in the order in which the user's roles list them.

use bytes::Bytes;

/// The end of a range, in an order in which the end of all keys is the greatest.
type End = (bool, Bytes);

/// The index of the node that stands for no node.
const NIL: usize = 0;
const LEFT: usize = 0;

/// The permissions of a user for one kind of access.
pub(super) struct Tree {
    nodes: Vec<Node>,
    root: usize,
}

#[derive(Default)]
struct Node {
    range: (Bytes, End),
    parent: usize,
    /// The left and the right one.
    children: [usize; 2],
    is_red: bool,
}

impl Tree {
    /// `None` as an end means all keys from the begin on.
    pub(super) fn new<'a>(given: impl IntoIterator<Item = &'a (Bytes, Option<Bytes>)>) -> Tree {
        let mut tree = Tree { nodes: vec![Node::default()], root: NIL };
        for (begin, end) in given {
            tree.insert((begin.clone(), (end.is_none(), end.clone().unwrap_or_default())));
        }
        tree
    }

    /// Whether etcd finds a permission for `begin` when it is asked for the keys from there to `end`, which is not
    /// after `begin`.
    pub(super) fn finds(&self, begin: &[u8], end: &[u8]) -> bool {
        self.finds_below(self.root, begin, end)
    }

    fn finds_below(&self, at: usize, begin: &[u8], end: &[u8]) -> bool {
        if at == NIL {
            return false;
        }
        let Node { range: (from, (is_open, to)), children: [left, right], .. } = &self.nodes[at];
        if begin < from {
            return self.finds_below(*left, begin, end);
        }
        if *is_open || begin < to {
            return true;
        }
        from < end && (self.finds_below(*left, begin, end) || self.finds_below(*right, begin, end))
    }

    fn insert(&mut self, range: (Bytes, End)) {
        let (mut parent, mut side, mut at) = (NIL, LEFT, self.root);
        while at != NIL {
            parent = at;
            side = usize::from(range >= self.nodes[at].range);
            at = self.nodes[at].children[side];
        }
        let new = self.nodes.len();
        self.nodes.push(Node { range, parent, children: [NIL; 2], is_red: true });
        match parent {
            NIL => self.root = new,
            parent => self.nodes[parent].children[side] = new,
        }
        self.balance(new);
    }

    /// Restores the colours after `at` has become red. No red node has a red child, and the root is black.
    fn balance(&mut self, mut at: usize) {
        while self.nodes[self.nodes[at].parent].is_red {
            let parent = self.nodes[at].parent;
            let grandparent = self.nodes[parent].parent;
            let side = usize::from(self.nodes[grandparent].children[LEFT] != parent);
            let uncle = self.nodes[grandparent].children[1 - side];
            self.nodes[grandparent].is_red = true;
            if self.nodes[uncle].is_red {
                self.nodes[parent].is_red = false;
                self.nodes[uncle].is_red = false;
                at = grandparent;
                continue;
            }
            if self.nodes[parent].children[side] != at {
                at = parent;
                self.rotate(at, side);
            }
            let parent = self.nodes[at].parent;
            self.nodes[parent].is_red = false;
            self.rotate(grandparent, 1 - side);
        }
        self.nodes[self.root].is_red = false;
    }

    /// Moves a node down to this side. Its child on the other side takes its place.
    fn rotate(&mut self, at: usize, side: usize) {
        let up = self.nodes[at].children[1 - side];
        let (inner, parent) = (self.nodes[up].children[side], self.nodes[at].parent);
        self.nodes[at].children[1 - side] = inner;
        if inner != NIL {
            self.nodes[inner].parent = at;
        }
        match parent {
            NIL => self.root = up,
            parent => {
                let place = usize::from(self.nodes[parent].children[LEFT] != at);
                self.nodes[parent].children[place] = up;
            }
        }
        self.nodes[up].parent = parent;
        self.nodes[up].children[side] = at;
        self.nodes[at].parent = up;
    }
}
