//! Certificate policies (RFC 5280, 6.1). Like etcd, Lockstep asks for no particular policy. So they matter only if an
//! intermediate CA or the leaf requires that the chain has one in common.

use std::collections::{BTreeMap, BTreeSet};

use super::der::{self, INTEGER, OBJECT_ID, SEQUENCE};
use super::link::Link;

/// The content of an object identifier.
type Policy = [u8];

/// anyPolicy, 2.5.29.32.0.
const ANY: &Policy = &[0x55, 0x1d, 0x20, 0];

/// What the four extensions about policies say. The numbers count the certificates below this one after which a rule
/// begins. The methods that read an extension return `None` if it is invalid.
#[derive(Debug, Default)]
pub(super) struct Policies {
    own: BTreeSet<Box<Policy>>,
    /// The policies in certificates below that stand for a policy of this one.
    mappings: BTreeMap<Box<Policy>, Vec<Box<Policy>>>,
    require_explicit: Option<usize>,
    inhibit_mapping: Option<usize>,
    inhibit_any: Option<usize>,
}

impl Policies {
    pub(super) fn read_policies(&mut self, value: &[u8]) -> Option<()> {
        for policy in der::groups(der::content(value, SEQUENCE)?, SEQUENCE)? {
            let [(OBJECT_ID, id), ..] = *policy else { return None };
            self.own.insert(id.into()).then_some(())?;
        }
        Some(())
    }

    pub(super) fn read_mappings(&mut self, value: &[u8]) -> Option<()> {
        for mapping in der::groups(der::content(value, SEQUENCE)?, SEQUENCE)? {
            let [(OBJECT_ID, from), (OBJECT_ID, to), ..] = *mapping else { return None };
            self.mappings.entry(from.into()).or_default().push(to.into());
        }
        Some(())
    }

    pub(super) fn read_constraints(&mut self, value: &[u8]) -> Option<()> {
        for (tag, number) in der::sequence(value)? {
            match tag {
                0x80 => self.require_explicit = der::integer(number)?.try_into().ok(),
                0x81 => self.inhibit_mapping = der::integer(number)?.try_into().ok(),
                _ => break,
            }
        }
        Some(())
    }

    pub(super) fn read_inhibit_any(&mut self, value: &[u8]) -> Option<()> {
        self.inhibit_any = der::integer(der::content(value, INTEGER)?)?.try_into().ok();
        Some(())
    }

    fn maps_any(&self) -> bool {
        self.mappings.iter().any(|(from, to)| **from == *ANY || to.iter().any(|to| **to == *ANY))
    }

    /// Those of the policies `expected` by its issuer that this certificate has.
    fn among<'a>(&'a self, expected: BTreeSet<&'a Policy>, may_use_any: bool) -> BTreeSet<&'a Policy> {
        let named = self.own.iter().map(|policy| &**policy).filter(|policy| *policy != ANY);
        let mut valid: BTreeSet<_> = named.filter(|it| expected.contains(it) || expected.contains(ANY)).collect();
        if may_use_any && self.own.contains(ANY) {
            valid.extend(expected);
        }
        valid
    }

    /// The policies that this certificate expects of the next one.
    fn mapped<'a>(&'a self, valid: &BTreeSet<&'a Policy>, may_map: bool) -> BTreeSet<&'a Policy> {
        let kept = valid.iter().copied().filter(|policy| !self.mappings.contains_key(*policy));
        let used =
            self.mappings.iter().filter(|(from, _)| may_map && (valid.contains(&***from) || valid.contains(ANY)));
        kept.chain(used.flat_map(|(_, to)| to.iter().map(|policy| &**policy))).collect()
    }
}

/// `chain` goes from the leaf to a trusted certificate, whose policies do not count.
///
/// The RFC builds a tree, to tell which policies hold. Whether any holds shows in its last level alone.
pub(super) fn are_valid(chain: &[&Link]) -> bool {
    let [leaf, intermediates @ .., _] = chain else { return true };
    let (mut until_explicit, mut until_no_mapping, mut until_no_any) = (chain.len(), chain.len(), chain.len());
    let mut expected = BTreeSet::from([ANY]);
    let mut all_have_policies = true;
    for ca in intermediates.iter().rev() {
        let (policies, is_self_issued) = (&ca.policies, ca.subject == ca.issuer);
        all_have_policies &= !policies.own.is_empty();
        if all_have_policies && until_no_mapping > 0 && policies.maps_any() {
            return false;
        }
        let valid = policies.among(expected, until_no_any > 0 || is_self_issued);
        expected = policies.mapped(&valid, until_no_mapping > 0);
        let next = |left: usize, limit: Option<usize>| {
            left.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX))
        };
        until_explicit = next(until_explicit, policies.require_explicit);
        until_no_mapping = next(until_no_mapping, policies.inhibit_mapping);
        until_no_any = next(until_no_any, policies.inhibit_any);
    }
    let is_required = until_explicit <= 1 || leaf.policies.require_explicit == Some(0);
    !is_required || !leaf.policies.among(expected, until_no_any > 0).is_empty()
}
