//! Which code gets mutants: the simulated part of the core, without what only serves the simulator.

use syn::spanned::Spanned;
use syn::visit::Visit;
use syn::{Attribute, BinOp, Expr, Local, Macro, Pat, Signature, Stmt, UnOp};

pub(crate) const CORE: &str = "src/core/";

/// The files and folders of the core that the simulator is not meant to run. That no seed reaches a file is no reason
/// to list it here: the figure must show that gap.
#[rustfmt::skip]
const EXCLUDED: &[&str] = &[
    // The simulator's own instruments.
    "mutation/", "marks.rs", "member/raft/wrong.rs",
    // Texts, metrics and reports for operators.
    "base64.rs", "calendar.rs", "member/error.rs", "member/apply/operations.rs", "member/v2/counts.rs",
    "mvcc/folders.rs", "mvcc/lost.rs",
    // Offline tools, and the import of an etcd's data directory.
    "interop/backup.rs", "interop/raft_snapshot.rs", "interop/status.rs", "interop/v2_store/", "interop/wal/",
    "member/bump.rs", "member/v2/etcd.rs",
    // Clusters with etcds or other releases. All simulated members have one release.
    "interop/release.rs", "member/apply/fence.rs", "member/membership/version.rs", "member/portable.rs",
    "member/auth/go_sort/tests.rs", "member/jobs/tests.rs",
    // The encoding of answers for gRPC, and the schedules of two jobs that only the server has.
    "member/apply/outline.rs", "member/jobs/defrag.rs", "member/jobs/scrub.rs",
];

pub(crate) fn has_file(path: &str) -> bool {
    let is_excluded = |name: &str| EXCLUDED.iter().any(|start| name.starts_with(start));
    path.ends_with(".rs") && path.strip_prefix(CORE).is_some_and(|name| !is_excluded(name))
}

pub(crate) fn has_function(attributes: &[Attribute], signature: &Signature) -> bool {
    let name = signature.ident.to_string();
    let is_bug = attributes.iter().any(|attribute| text(attribute).contains("The deliberate bug"));
    signature.constness.is_none()
        && name != "fmt"
        && !name.starts_with("assert_")
        && !is_bug
        && !is_conditional(attributes)
}

pub(crate) fn is_conditional(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg") || attribute.path().is_ident("test"))
}

/// The value of a condition that is constant while no deliberate bug is on.
pub(crate) fn constant(condition: &Expr) -> Option<bool> {
    match condition {
        Expr::Macro(call) if call.mac.path.is_ident("mutation") => Some(false),
        Expr::Paren(inner) => constant(&inner.expr),
        Expr::Unary(not) if matches!(not.op, UnOp::Not(_)) => constant(&not.expr).map(|value| !value),
        Expr::Binary(both) if matches!(both.op, BinOp::And(_) | BinOp::Or(_)) => {
            let decisive = Some(matches!(both.op, BinOp::Or(_)));
            let (left, right) = (constant(&both.left), constant(&both.right));
            if left == decisive || right == decisive { decisive } else { left.and(right) }
        }
        _ => None,
    }
}

/// Whether a statement only serves marks and assertions. `rest` is what follows it in its block.
pub(crate) fn only_observes(statement: &Stmt, rest: &[Stmt]) -> bool {
    match statement {
        Stmt::Macro(call) => is_observer(&call.mac),
        Stmt::Expr(expr, _) => is_observation(expr),
        Stmt::Local(Local { pat: Pat::Ident(variable), .. }) => {
            let mut observers = Observers::default();
            rest.iter().for_each(|later| observers.visit_stmt(later));
            let uses = |code: &str| {
                code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| variable.ident == word).count()
            };
            let observed = uses(&observers.code);
            observed > 0 && observed == rest.iter().map(|later| uses(&text(later))).sum::<usize>()
        }
        _ => false,
    }
}

/// The source of a node, on one line.
pub(crate) fn text(node: &impl Spanned) -> String {
    let source = node.span().source_text().unwrap_or_default();
    let lines = source.lines().filter(|line| !line.trim_start().starts_with("// "));
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ").replace(" .", ".")
}

fn is_observation(expr: &Expr) -> bool {
    let all = |statements: &[Stmt]| statements.iter().all(|statement| only_observes(statement, &[]));
    match expr {
        Expr::Macro(call) => is_observer(&call.mac),
        Expr::MethodCall(call) => call.method.to_string().starts_with("assert_"),
        Expr::Block(inner) => all(&inner.block.stmts),
        Expr::If(branch) => branch.else_branch.is_none() && all(&branch.then_branch.stmts),
        Expr::Match(cases) => cases.arms.iter().all(|arm| is_observation(&arm.body)),
        _ => false,
    }
}

fn is_observer(call: &Macro) -> bool {
    call.path.get_ident().is_some_and(|name| name == "sometimes" || name.to_string().contains("assert"))
}

/// Collects the source of marks and assertions.
#[derive(Default)]
struct Observers {
    code: String,
}

impl Visit<'_> for Observers {
    fn visit_macro(&mut self, call: &Macro) {
        if is_observer(call) {
            self.code += &text(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn excluded_files_exist() {
        let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(CORE);
        for name in EXCLUDED {
            assert!(core.join(name).exists(), "{name}");
        }
        assert!(has_file("src/core/wal/mod.rs") && !has_file("src/core/interop/wal/mod.rs"));
    }
}
