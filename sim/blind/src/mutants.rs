//! Lists the mutants of a source file. The arguments of macros are not parsed, and so have none.
//!
//! | code | becomes |
//! | --- | --- |
//! | `<`, `<=`, `>`, `>=` | the same comparison with the other boundary |
//! | `==`, `!=`, `!a`, `true`, `false` | its negation |
//! | `a + 1`, `a - 1` | `a` |
//! | any other `+`, `-`, `*`, `/` | `-`, `+`, `+`, `*` |
//! | `a.min(b)`, `a.max(b)` | the other of the two, or `a` |
//! | the condition of an `if` or of a match arm | always true, or always false |
//! | an operand of `&&` or `\|\|` | ignored, though still evaluated |
//! | a call or an assignment as a statement | dropped |
//!
//! Constants, arguments of macros, marks, assertions and deliberate bugs get no mutants. `sim/blind/src/scope.rs` lists
//! the files that the simulator is not meant to run, with the reasons. Code that no seed happens to reach stays in.

use std::ops::{Range, RangeInclusive};

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, ExprBinary, ExprLit, ExprMethodCall, Lit, Signature, Stmt, UnOp};

use crate::scope::{self, constant, text};

#[derive(Clone, Debug)]
pub(crate) struct Mutant {
    pub file: String,
    pub function: String,
    pub function_lines: RangeInclusive<usize>,
    pub lines: RangeInclusive<usize>,
    pub bytes: Range<usize>,
    pub form: Form,
    /// The code and what happens to it, in words.
    pub change: String,
    /// How many earlier mutants of the function have the same `change`.
    repeat: usize,
}

/// How a mutant is written. `right` and `wrong` are expressions of the operands `a` and `b`.
#[derive(Clone, Debug)]
pub(crate) enum Form {
    Statement,
    Unary {
        wrong: &'static str,
    },
    /// `operator` is where the operator is, or a method's dot and name.
    Binary {
        operator: Range<usize>,
        borrows: bool,
        right: String,
        wrong: String,
    },
}

impl Mutant {
    /// A sample consists of the mutants with the lowest ranks. Changes to other code do not change a rank.
    pub(crate) fn rank(&self, sample: u64) -> u64 {
        hash(&format!("{sample} {} {} {} {}", self.file, self.function, self.change, self.repeat))
    }

    /// Whether both replace the same operator, and so cannot be in one build.
    pub(crate) fn excludes(&self, other: &Mutant) -> bool {
        matches!((&self.form, &other.form), (Form::Binary { .. }, Form::Binary { .. }))
            && (&self.file, &self.bytes) == (&other.file, &other.bytes)
    }
}

pub(crate) fn list(file: &str, source: &str) -> syn::Result<Vec<Mutant>> {
    let mut finder = Finder { file, function: None, found: Vec::new() };
    finder.visit_file(&syn::parse_file(source)?);
    Ok(finder.found)
}

/// Unlike the hasher of `std`, this one is the same in every release of Rust.
pub(crate) fn hash(text: &str) -> u64 {
    text.bytes().chain([0; 2]).fold(0, |state, byte| {
        let mixed = (state ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 32)
    })
}

struct Finder<'a> {
    file: &'a str,
    function: Option<(String, RangeInclusive<usize>)>,
    found: Vec<Mutant>,
}

impl Finder<'_> {
    fn add(&mut self, span: Span, change: String, form: Form) {
        let Some((function, function_lines)) = self.function.clone() else { return };
        let repeat = self.found.iter().filter(|other| other.function == function && other.change == change).count();
        let (file, lines, bytes) = (self.file.to_owned(), lines(span), span.byte_range());
        self.found.push(Mutant { file, function, function_lines, lines, bytes, form, change, repeat });
    }

    fn function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        if scope::has_function(attributes, signature) {
            let outer = self.function.replace((signature.ident.to_string(), lines(body.span())));
            self.visit_block(body);
            self.function = outer;
        }
    }

    fn replace(&mut self, expr: &Expr, verb: &str, wrong: &'static str) {
        if constant(expr).is_none() && !binds(expr) {
            self.add(expr.span(), format!("{verb}: {}", text(expr)), Form::Unary { wrong });
        }
    }

    fn force(&mut self, condition: &Expr, value: bool) {
        // The operands of such a chain are forced one by one.
        if !matches!(condition, Expr::Binary(chain) if neutral(&chain.op) == Some(value)) {
            self.replace(condition, &format!("always {value}"), if value { "true" } else { "false" });
        }
    }

    fn binary(&mut self, expr: &Expr, both: &ExprBinary) {
        if let Some(value) = neutral(&both.op) {
            self.force(&both.left, value);
            return self.force(&both.right, value);
        }
        let operator = text(&both.op);
        // The wrong value is computed even while the mutant is off, so no replacement divides.
        let (other, borrows) = match operator.as_str() {
            "==" | "!=" => return self.replace(expr, "negate", "!a"),
            "+" if text(&both.right) == "1" => return self.replace(expr, "one less", "a - 1"),
            "-" if text(&both.right) == "1" => return self.replace(expr, "one more", "a + 1"),
            "<" => ("<=", true),
            "<=" => ("<", true),
            ">" => (">=", true),
            ">=" => (">", true),
            "+" => ("-", false),
            "-" | "*" => ("+", false),
            "/" => ("*", false),
            _ => return,
        };
        let (right, wrong) = (format!("a {operator} b"), format!("a {other} b"));
        let form = Form::Binary { operator: both.op.span().byte_range(), borrows, right, wrong };
        self.add(expr.span(), format!("{other} for {operator}: {}", text(expr)), form);
    }

    fn bound(&mut self, call: &ExprMethodCall) {
        let (name, other) = if call.method == "min" { ("min", "max") } else { ("max", "min") };
        let swapped = (format!("{other} for {name}"), format!("Ord::{other}(a, b)"));
        for (verb, wrong) in [swapped, (format!("drop {name}"), "a".to_owned())] {
            let operator = call.dot_token.span.byte_range().start..call.method.span().byte_range().end;
            let form = Form::Binary { operator, borrows: false, right: format!("Ord::{name}(a, b)"), wrong };
            self.add(call.span(), format!("{verb}: {}", text(call)), form);
        }
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Fn(function) => self.function(&function.attrs, &function.sig, &function.block),
            syn::Item::Impl(syn::ItemImpl { attrs, .. })
            | syn::Item::Mod(syn::ItemMod { attrs, .. })
            | syn::Item::Trait(syn::ItemTrait { attrs, .. })
                if !scope::is_conditional(attrs) =>
            {
                visit::visit_item(self, item)
            }
            _ => {}
        }
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        self.function(&function.attrs, &function.sig, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &syn::TraitItemFn) {
        function.default.iter().for_each(|body| self.function(&function.attrs, &function.sig, body));
    }

    fn visit_block(&mut self, block: &Block) {
        for (at, statement) in block.stmts.iter().enumerate() {
            if scope::only_observes(statement, &block.stmts[at + 1..]) {
                continue;
            }
            if let Stmt::Expr(expr, Some(_)) = statement
                && matches!(
                    expr,
                    Expr::Assign(_) | Expr::Binary(_) | Expr::Call(_) | Expr::MethodCall(_) | Expr::Try(_)
                )
            {
                self.add(statement.span(), format!("drop: {}", text(expr)), Form::Statement);
            }
            self.visit_stmt(statement);
        }
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        if let Some((_, guard)) = &arm.guard {
            if constant(guard) == Some(false) {
                return;
            }
            self.force(guard, true);
            self.force(guard, false);
        }
        visit::visit_arm(self, arm);
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            _ if constant(expr).is_some() => return,
            Expr::Const(_) | Expr::Repeat(_) => return,
            Expr::If(branch) => match constant(&branch.cond) {
                Some(true) => return self.visit_block(&branch.then_branch),
                Some(false) => return branch.else_branch.iter().for_each(|(_, other)| self.visit_expr(other)),
                None => [true, false].into_iter().for_each(|value| self.force(&branch.cond, value)),
            },
            Expr::Binary(both) => self.binary(expr, both),
            Expr::Unary(not) if matches!(not.op, UnOp::Not(_)) => self.replace(expr, "negate", "!a"),
            Expr::Lit(ExprLit { lit: Lit::Bool(_), .. }) => self.replace(expr, "negate", "!a"),
            Expr::MethodCall(call) if call.args.len() == 1 && (call.method == "min" || call.method == "max") => {
                self.bound(call);
            }
            _ => {}
        }
        visit::visit_expr(self, expr);
    }

    // Expressions in patterns and types are constants, and cannot have a switch.
    fn visit_pat(&mut self, _: &syn::Pat) {}

    fn visit_type(&mut self, _: &syn::Type) {}
}

/// The value with which an operand of `&&` or `||` has no effect.
fn neutral(operator: &BinOp) -> Option<bool> {
    match operator {
        BinOp::And(_) => Some(true),
        BinOp::Or(_) => Some(false),
        _ => None,
    }
}

/// Whether a condition has a `let`.
fn binds(condition: &Expr) -> bool {
    match condition {
        Expr::Binary(both) => binds(&both.left) || binds(&both.right),
        other => matches!(other, Expr::Let(_)),
    }
}

fn lines(span: Span) -> RangeInclusive<usize> {
    span.start().line..=span.end().line
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn only_the_products_code_has_mutants() {
        let cases: &[(&str, &[&str])] = &[
            ("a && b && c", &["always true: c", "always true: a", "always true: b"]),
            ("if let A = a && b { c()?; }", &["always true: b", "drop: c()?"]),
            ("match a { true if b => 1 }", &["always true: b", "always false: b"]),
            ("if mutation!(A) && a < b { c(); } else { d(); }", &["drop: d()"]),
            ("if !mutation!(A) { c(); } else { d(); }", &["drop: c()"]),
            ("match a { A if mutation!(A) => !b }", &[]),
            ("a || mutation!(A)", &["always false: a"]),
            ("let fits = a < b; assert!(fits); self.assert_free(a + 1);", &[]),
            ("let fits = a < b; assert!(fits); fits", &["<= for <: a < b"]),
            ("if a { sometimes!(b < c); }", &[]),
            ("const A: u8 = 1 + 2; const fn a() { b(); } #[cfg(test)] mod tests { fn a() { b(); } }", &[]),
            ("\n/// The deliberate bug `a`.\nfn a() { b(); }", &[]),
        ];
        for (body, expected) in cases {
            let found = list("a.rs", &format!("fn f() {{ {body} }}")).unwrap();
            assert_eq!(found.iter().map(|mutant| &mutant.change).collect::<Vec<_>>(), *expected, "{body}");
        }
    }

    /// `syn` refuses some syntax that the compiler accepts.
    #[test]
    fn each_file_of_the_core_is_parsed() {
        let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(crate::scope::CORE)];
        while let Some(path) = paths.pop() {
            if path.extension().is_some_and(|extension| extension == "rs") {
                let parsed = syn::parse_file(&fs::read_to_string(&path).unwrap());
                assert_eq!(parsed.err().map(|error| error.to_string()), None, "{}", path.display());
            } else if !path.is_file() {
                paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            }
        }
    }

    #[test]
    fn ranks_outlast_other_changes() {
        let ranks = |source, sample| Vec::from_iter(list("a.rs", source).unwrap().iter().map(|one| one.rank(sample)));
        let source = "fn f() { a.b(); a.b(); }";
        assert_eq!(ranks(source, 1), ranks("fn g() { a.b(); }\nfn f() { c(); a\n  .b(); a.b(); }", 1)[2..]);
        assert_ne!(ranks(source, 1), ranks(source, 2));
        assert_ne!(ranks(source, 1)[0], ranks(source, 1)[1]);
    }
}
