//! Turns minijinja's syntax tree into our own, checks its names, and notes what it reads. No other file uses that unstable interface.

use minijinja::{
    Value,
    machinery::ast::{self, BinOpKind, CallArg, CompareOpKind, Expr, UnaryOpKind},
};

use super::{
    Expression, Inputs, Place, TableUse,
    language::{FilterInput, TRUE_IN_CONDITION, check_exists, operator},
    values::Comparison,
};

/// A `place` is an index of [`Expression::places`].
#[derive(Debug)]
pub(super) enum Term {
    Constant(Value),
    /// A part of the item.
    Field {
        path: Vec<String>,
        place: usize,
    },
    Scenario,
    Object,
    Tables,
    /// `of[key]`. It has a place if it is a part of the item or of a table.
    Entry {
        of: Box<Self>,
        key: Box<Self>,
        place: Option<usize>,
    },
    Not(Box<Self>),
    And(Box<[Self; 2]>),
    Or(Box<[Self; 2]>),
    /// The condition, the value if it is true, and the value if not.
    If(Box<[Self; 3]>),
    /// A value, and its default.
    Default(Box<[Self; 2]>),
    Compare(Comparison, Box<[Self; 2]>),
    Concat(Box<[Self; 2]>),
    Calculate(Operator, Vec<Self>),
    /// The value, the start, the end and the step.
    Slice(Operator, Vec<Self>),
    Filter(FilterInput, Box<Call>),
    Test(Box<Call>),
    List(Vec<Self>),
    Map(Vec<[Self; 2]>),
}

#[derive(Debug)]
pub(super) struct Operator {
    pub(super) code: Box<minijinja::Expression<'static, 'static>>,
    /// Does it join two lists, or two texts that are not both numbers, as `+` does?
    pub(super) takes_texts: bool,
}

/// A filter or a test.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) name: String,
    pub(super) input: Term,
    pub(super) arguments: Vec<Term>,
    pub(super) keywords: Vec<(String, Term)>,
}

/// What follows a variable in `item.a['b'][item.c]`.
enum Step<'s> {
    Name(&'s str),
    Key(&'s Expr<'s>),
}

#[derive(Default)]
pub(super) struct TreeBuilder {
    places: Vec<Place>,
    inputs: Inputs,
}

type Built<T = Term> = Result<T, String>;

impl TreeBuilder {
    pub(super) fn expression(syntax: &Expr<'_>) -> Built<Expression> {
        let mut builder = Self::default();
        let root = builder.term(syntax)?;
        Ok(builder.finish(root))
    }

    pub(super) fn pointer(parts: Vec<String>) -> Expression {
        let mut builder = Self::default();
        let root = builder.field(parts);
        builder.finish(root)
    }

    fn finish(self, root: Term) -> Expression {
        Expression {
            root,
            places: self.places,
            inputs: self.inputs,
        }
    }

    fn term(&mut self, syntax: &Expr<'_>) -> Built {
        Ok(match syntax {
            Expr::Const(constant) => Term::Constant(constant.value.clone()),
            Expr::Var(_) | Expr::GetAttr(_) | Expr::GetItem(_) => self.access(syntax)?,
            Expr::UnaryOp(unary) => match unary.op {
                UnaryOpKind::Not => Term::Not(self.term(&unary.expr)?.into()),
                UnaryOpKind::Neg => self.negative(syntax, &unary.expr)?,
            },
            Expr::BinOp(binary) => self.binary(binary)?,
            Expr::Compare(chain) => self.comparisons(chain)?,
            Expr::IfExpr(choice) => Term::If(Box::new([
                self.term(&choice.test_expr)?,
                self.term(&choice.true_expr)?,
                self.optional(choice.false_expr.as_ref(), Value::UNDEFINED)?,
            ])),
            Expr::Slice(slice) => self.slice(slice)?,
            Expr::Filter(filter) => self.filter(filter)?,
            Expr::Test(test) => self.test(test)?,
            Expr::List(list) => self.list(syntax, &list.items)?,
            Expr::Tuple(tuple) => self.list(syntax, &tuple.items)?,
            Expr::Map(map) => self.map(map)?,
            Expr::Call(call) => return Err(why_no_call(&call.expr)),
        })
    }

    fn optional(&mut self, syntax: Option<&Expr<'_>>, default: Value) -> Built {
        syntax.map_or(Ok(Term::Constant(default)), |syntax| self.term(syntax))
    }

    fn pair(&mut self, left: &Expr<'_>, right: &Expr<'_>) -> Built<Box<[Term; 2]>> {
        Ok(Box::new([self.term(left)?, self.term(right)?]))
    }

    fn place(&mut self, name: &str, is_table: bool) -> usize {
        self.places.push(Place {
            name: name.into(),
            is_table,
            bit: 0,
        });
        self.places.len() - 1
    }

    /// A variable or another value, with the attributes and subscripts that follow it.
    fn access(&mut self, syntax: &Expr<'_>) -> Built {
        let (start, steps) = steps_of(syntax);
        let Expr::Var(variable) = start else {
            let start = self.term(start)?;
            return self.entries(start, &steps, None);
        };
        self.inputs.has_variables = true;
        match variable.id {
            "item" => self.part_of_item(&steps),
            "tables" => self.part_of_table(&steps),
            "scenario" => self.entries(Term::Scenario, &steps, None),
            "object" => {
                self.inputs.has_object = true;
                self.entries(Term::Object, &steps, None)
            }
            name => Err(format!(
                "unknown variable {name}: write item.{name} for a field, or '{name}' for a text"
            )),
        }
    }

    fn field(&mut self, path: Vec<String>) -> Term {
        self.inputs.has_variables = true;
        self.inputs.names.extend(path.iter().cloned());
        self.inputs.paths.push(path.clone());
        let place = self.place(&path.join("."), false);
        Term::Field { path, place }
    }

    fn part_of_item(&mut self, steps: &[Step<'_>]) -> Built {
        let path = Vec::from_iter(steps.iter().map_while(Step::name).map(str::to_owned));
        let (mut name, rest) = (path.join("."), &steps[path.len()..]);
        let field = self.field(path);
        let later_names = rest.iter().filter_map(Step::name).map(str::to_owned);
        self.inputs.names.extend(later_names);
        name.extend(rest.iter().map(Step::written));
        let place = (!rest.is_empty()).then(|| self.place(&name, false));
        self.entries(field, rest, place)
    }

    fn part_of_table(&mut self, steps: &[Step<'_>]) -> Built {
        let table = steps.first().and_then(Step::name);
        self.inputs.tables.extend(table.map(|table| TableUse {
            table: table.into(),
            column: steps.get(2).and_then(Step::name).map(str::to_owned),
        }));
        let place = self.place(table.unwrap_or("tables"), true);
        self.entries(Term::Tables, steps, Some(place))
    }

    fn entries(&mut self, start: Term, steps: &[Step<'_>], place: Option<usize>) -> Built {
        steps.iter().try_fold(start, |of, step| {
            let key = match step {
                Step::Name(name) => Term::Constant((*name).into()),
                Step::Key(key) => self.term(key)?,
            };
            let (of, key) = (of.into(), key.into());
            Ok(Term::Entry { of, key, place })
        })
    }

    fn negative(&mut self, whole: &Expr<'_>, operand: &Expr<'_>) -> Built {
        Ok(match (operand, whole.as_const()) {
            (Expr::Const(_), Some(number)) => Term::Constant(number),
            _ => Term::Calculate(Operator::new("-a"), vec![self.term(operand)?]),
        })
    }

    fn binary(&mut self, binary: &ast::BinOp<'_>) -> Built {
        let both = self.pair(&binary.left, &binary.right)?;
        let calculate = |formula, both: Box<[Term; 2]>| {
            Term::Calculate(Operator::new(formula), Vec::from(*both))
        };
        Ok(match binary.op {
            BinOpKind::ScAnd => Term::And(both),
            BinOpKind::ScOr => Term::Or(both),
            BinOpKind::Concat => Term::Concat(both),
            BinOpKind::Eq => compare(Comparison::Equal, both),
            BinOpKind::Ne => compare(Comparison::Unequal, both),
            BinOpKind::Lt => compare(Comparison::Less, both),
            BinOpKind::Lte => compare(Comparison::AtMost, both),
            BinOpKind::Gt => compare(Comparison::Greater, both),
            BinOpKind::Gte => compare(Comparison::AtLeast, both),
            BinOpKind::In => compare(Comparison::In, both),
            BinOpKind::Add => calculate("a + b", both),
            BinOpKind::Sub => calculate("a - b", both),
            BinOpKind::Mul => calculate("a * b", both),
            BinOpKind::Div => calculate("a / b", both),
            BinOpKind::FloorDiv => calculate("a // b", both),
            BinOpKind::Rem => calculate("a % b", both),
            BinOpKind::Pow => calculate("a ** b", both),
        })
    }

    /// `a < b < c` is `a < b and b < c`.
    fn comparisons(&mut self, chain: &ast::Compare<'_>) -> Built {
        let mut all = Term::Constant(true.into());
        let mut left = &chain.expr;
        for link in &chain.ops {
            let both = self.pair(left, &link.expr)?;
            let one = match link.op {
                CompareOpKind::Eq => compare(Comparison::Equal, both),
                CompareOpKind::Ne => compare(Comparison::Unequal, both),
                CompareOpKind::Lt => compare(Comparison::Less, both),
                CompareOpKind::Lte => compare(Comparison::AtMost, both),
                CompareOpKind::Gt => compare(Comparison::Greater, both),
                CompareOpKind::Gte => compare(Comparison::AtLeast, both),
                CompareOpKind::In => compare(Comparison::In, both),
                CompareOpKind::NotIn => Term::Not(compare(Comparison::In, both).into()),
            };
            all = Term::And(Box::new([all, one]));
            left = &link.expr;
        }
        Ok(all)
    }

    fn slice(&mut self, slice: &ast::Slice<'_>) -> Built {
        let mut operands = vec![self.term(&slice.expr)?];
        for limit in [&slice.start, &slice.stop, &slice.step] {
            operands.push(self.optional(limit.as_ref(), ().into())?);
        }
        Ok(Term::Slice(Operator::new("a[b:c:d]"), operands))
    }

    fn filter(&mut self, filter: &ast::Filter<'_>) -> Built {
        check_exists("filter", filter.name)?;
        let input = self.optional(filter.expr.as_ref(), Value::UNDEFINED)?;
        let mut call = self.call(filter.name, input, &filter.args)?;
        match (filter.name, filter.args.len(), call.arguments.len()) {
            ("default" | "d", 0, _) | ("default" | "d", 1, 1) => {
                let default = call.arguments.pop();
                let default = default.unwrap_or_else(|| Term::Constant("".into()));
                return Ok(Term::Default(Box::new([call.input, default])));
            }
            ("selectattr" | "rejectattr", 1, 1) => {
                let test = Term::Constant(TRUE_IN_CONDITION.into());
                call.arguments.push(test);
            }
            _ => {}
        }
        let input = FilterInput::of(filter.name, !filter.args.is_empty());
        Ok(Term::Filter(input, call.into()))
    }

    fn test(&mut self, test: &ast::Test<'_>) -> Built {
        check_exists("test", test.name)?;
        if let (Some(comparison), [CallArg::Pos(other)]) =
            (Comparison::of_test(test.name), &test.args[..])
        {
            return Ok(compare(comparison, self.pair(&test.expr, other)?));
        }
        let input = self.term(&test.expr)?;
        Ok(Term::Test(self.call(test.name, input, &test.args)?.into()))
    }

    fn call(&mut self, name: &str, input: Term, arguments: &[CallArg<'_>]) -> Built<Call> {
        let mut call = Call::new(name, input);
        for argument in arguments {
            match argument {
                CallArg::Pos(value) => call.arguments.push(self.term(value)?),
                CallArg::Kwarg(name, value) => {
                    call.keywords.push(((*name).to_owned(), self.term(value)?));
                }
                CallArg::PosSplat(_) | CallArg::KwargSplat(_) => {
                    return Err(format!("write the arguments of {name} without *"));
                }
            }
        }
        Ok(call)
    }

    fn list(&mut self, whole: &Expr<'_>, elements: &[Expr<'_>]) -> Built {
        if let Some(constant) = whole.as_const() {
            return Ok(Term::Constant(constant));
        }
        let elements = elements.iter().map(|element| self.term(element));
        elements.collect::<Built<_>>().map(Term::List)
    }

    fn map(&mut self, map: &ast::Map<'_>) -> Built {
        if let Some(constant) = map.as_const() {
            return Ok(Term::Constant(constant));
        }
        let entries = map.keys.iter().zip(&map.values);
        let entries = entries.map(|(key, value)| Ok(*self.pair(key, value)?));
        entries.collect::<Built<_>>().map(Term::Map)
    }
}

impl Operator {
    fn new(formula: &'static str) -> Self {
        Self {
            code: Box::new(operator(formula)),
            takes_texts: formula == "a + b",
        }
    }
}

impl Call {
    fn new(name: &str, input: Term) -> Self {
        Self {
            name: name.to_owned(),
            input,
            arguments: Vec::new(),
            keywords: Vec::new(),
        }
    }
}

impl<'s> Step<'s> {
    fn name(&self) -> Option<&'s str> {
        match self {
            Self::Name(name) => Some(name),
            Self::Key(_) => None,
        }
    }

    fn written(&self) -> String {
        match self {
            Self::Name(name) => format!(".{name}"),
            Self::Key(Expr::Const(index)) => format!("[{}]", index.value),
            Self::Key(_) => "[…]".to_owned(),
        }
    }
}

/// `item.a == none` asks whether the field is missing, so its answer has no gap.
fn compare(comparison: Comparison, both: Box<[Term; 2]>) -> Term {
    let test = match comparison {
        Comparison::Equal => "undefined",
        Comparison::Unequal => "defined",
        _ => return Term::Compare(comparison, both),
    };
    match *both {
        [input, Term::Constant(other)] if other.is_none() => {
            Term::Test(Call::new(test, input).into())
        }
        both => Term::Compare(comparison, both.into()),
    }
}

/// Splits `item.a[0]` into `item`, and the steps that follow it.
fn steps_of<'s>(mut syntax: &'s Expr<'s>) -> (&'s Expr<'s>, Vec<Step<'s>>) {
    let mut steps = Vec::new();
    loop {
        let (step, inner) = match syntax {
            Expr::GetAttr(access) => (Step::Name(access.name), &access.expr),
            Expr::GetItem(access) => (step_of(&access.subscript_expr), &access.expr),
            _ => break,
        };
        steps.push(step);
        syntax = inner;
    }
    steps.reverse();
    (syntax, steps)
}

fn step_of<'s>(subscript: &'s Expr<'s>) -> Step<'s> {
    match subscript {
        Expr::Const(key) => key.value.as_str().map_or(Step::Key(subscript), Step::Name),
        _ => Step::Key(subscript),
    }
}

/// Without `range` and other functions, an expression cannot loop over anything but the item, the tables and its own literals.
fn why_no_call(callee: &Expr<'_>) -> String {
    let (kind, name) = match callee {
        Expr::GetAttr(method) => ("method", method.name),
        Expr::Var(function) => ("function", function.id),
        _ => ("function", "call"),
    };
    format!(
        "unknown {kind} {name}: use a filter or a test, as in item.name | lower, or item.name is startingwith('web')"
    )
}
