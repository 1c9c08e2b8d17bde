//! Sorts like Go's `sort.Sort`, which leaves equal items in an order that depends on its steps.
//!
//! etcds sort the permissions of a role by their key, and only ever change the first one for a key. So a member that
//! sorted differently would allow other requests than they do.
//!
//! The steps are those of Go since 1.19: a quicksort that looks for sorted parts (pdqsort, arXiv 2106.05123). Every
//! swap has to happen as there, also those that have no use.

/// Up to this length, items are inserted one after the other. Equal items then keep their order.
const SHORT: usize = 12;
/// From this length on, the pivot is the median of three medians, and single items out of place are moved.
const LONG: usize = 50;
/// The number of single items that are moved before the attempt ends.
const MOVES_MAX: usize = 5;
/// The number of swaps that choosing a pivot takes if the items are in descending order.
const SWAPS_MAX: usize = 12;

/// Sorts by `less`, which must be a strict weak order.
pub(crate) fn sort<T>(items: &mut [T], less: impl Fn(&T, &T) -> bool) {
    let bad_pivots_max = bits(items.len());
    let end = items.len();
    Sorting { items, less }.part(0, end, bad_pivots_max);
}

/// The number of bits of a length without its leading zeros.
fn bits(length: usize) -> u32 {
    usize::BITS - length.leading_zeros()
}

/// All positions count from the start of the whole slice, because some steps look at items before their part.
struct Sorting<'a, T, F> {
    items: &'a mut [T],
    less: F,
}

impl<T, F: Fn(&T, &T) -> bool> Sorting<'_, T, F> {
    fn less(&self, a: usize, b: usize) -> bool {
        (self.less)(&self.items[a], &self.items[b])
    }

    fn part(&mut self, mut start: usize, mut end: usize, mut bad_pivots_left: u32) {
        let (mut was_balanced, mut was_in_order) = (true, true);
        while end - start > SHORT {
            let length = end - start;
            if bad_pivots_left == 0 {
                return self.heap_sort(start, end);
            }
            if !was_balanced {
                self.scatter(start, end);
                bad_pivots_left -= 1;
            }
            let (mut pivot, swaps) = self.choose_pivot(start, end);
            if swaps == SWAPS_MAX {
                self.items[start..end].reverse();
                pivot = end - 1 - (pivot - start);
            }
            let seems_sorted = swaps == 0 || swaps == SWAPS_MAX;
            if was_balanced && was_in_order && seems_sorted && self.move_few(start, end) {
                return;
            }
            if start > 0 && !self.less(start - 1, pivot) {
                start = self.skip_equal(start, end, pivot);
                continue;
            }
            let (middle, in_order) = self.divide(start, end, pivot);
            was_in_order = in_order;
            let (left, right) = (middle - start, end - middle);
            was_balanced = left.min(right) >= length / 8;
            if left < right {
                self.part(start, middle, bad_pivots_left);
                start = middle + 1;
            } else {
                self.part(middle + 1, end, bad_pivots_left);
                end = middle;
            }
        }
        for next in start + 1..end {
            self.sink(next, start);
        }
    }

    /// Moves an item to the left as long as it is less than the one before, but not beyond `first`.
    fn sink(&mut self, mut at: usize, first: usize) {
        while at > first && self.less(at, at - 1) {
            self.items.swap(at, at - 1);
            at -= 1;
        }
    }

    /// Sorts a part in which at most a few items are out of place. Returns whether it is sorted.
    fn move_few(&mut self, start: usize, end: usize) -> bool {
        let mut at = start + 1;
        for _ in 0..MOVES_MAX {
            while at < end && !self.less(at, at - 1) {
                at += 1;
            }
            if at == end {
                return true;
            }
            if end - start < LONG {
                return false;
            }
            self.items.swap(at, at - 1);
            if at - start >= 2 {
                self.sink(at - 1, 0);
            }
            let mut right = at + 1;
            while right < end && self.less(right, right - 1) {
                self.items.swap(right, right - 1);
                right += 1;
            }
        }
        false
    }

    /// Returns the position of the pivot, and how many pairs were in the wrong order on the way.
    fn choose_pivot(&self, start: usize, end: usize) -> (usize, usize) {
        let quarter = (end - start) / 4;
        let mut swaps = 0;
        let mut three = [1, 2, 3].map(|nth| start + nth * quarter);
        if end - start >= LONG {
            three = three.map(|at| self.median([at - 1, at, at + 1], &mut swaps));
        }
        (self.median(three, &mut swaps), swaps)
    }

    fn median(&self, mut three: [usize; 3], swaps: &mut usize) -> usize {
        for at in [0, 1, 0] {
            if self.less(three[at + 1], three[at]) {
                three.swap(at, at + 1);
                *swaps += 1;
            }
        }
        three[1]
    }

    /// Puts what is less than the pivot before it, and the rest behind it. Returns its new position, and whether the
    /// items were divided already.
    fn divide(&mut self, start: usize, end: usize, pivot: usize) -> (usize, bool) {
        self.items.swap(start, pivot);
        let (mut left, mut right, mut in_order) = (start + 1, end - 1, true);
        loop {
            while left <= right && self.less(left, start) {
                left += 1;
            }
            while left <= right && !self.less(right, start) {
                right -= 1;
            }
            if left > right {
                self.items.swap(start, right);
                return (right, in_order);
            }
            self.items.swap(left, right);
            (left, right, in_order) = (left + 1, right - 1, false);
        }
    }

    /// Puts what equals the pivot first, in a part without lesser items. Returns the position behind them.
    fn skip_equal(&mut self, start: usize, end: usize, pivot: usize) -> usize {
        self.items.swap(start, pivot);
        let (mut left, mut right) = (start + 1, end - 1);
        loop {
            while left <= right && !self.less(start, left) {
                left += 1;
            }
            while left <= right && self.less(start, right) {
                right -= 1;
            }
            if left > right {
                return left;
            }
            self.items.swap(left, right);
            (left, right) = (left + 1, right - 1);
        }
    }

    /// Swaps three items in the middle with others, so that a pattern does not lead to bad pivots again.
    fn scatter(&mut self, start: usize, end: usize) {
        let length = end - start;
        let mut random = length as u64;
        let mask = (1 << bits(length)) - 1;
        let middle = start + length / 4 * 2;
        for at in middle - 1..=middle + 1 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let other = random as usize & mask;
            self.items.swap(at, start + if other >= length { other - length } else { other });
        }
    }

    fn heap_sort(&mut self, start: usize, end: usize) {
        let length = end - start;
        for root in (0..=(length - 1) / 2).rev() {
            self.sift(start, root, length);
        }
        for last in (0..length).rev() {
            self.items.swap(start, start + last);
            self.sift(start, 0, last);
        }
    }

    /// Moves an item down in a heap of `length` items that begins at `start`.
    fn sift(&mut self, start: usize, mut root: usize, length: usize) {
        while 2 * root + 1 < length {
            let mut child = 2 * root + 1;
            if child + 1 < length && self.less(start + child, start + child + 1) {
                child += 1;
            }
            if !self.less(start + root, start + child) {
                return;
            }
            self.items.swap(start + root, start + child);
            root = child;
        }
    }
}

#[cfg(test)]
mod tests;
