//! Computes the value of an expression, and says which missing value it depends on.

use std::{cell::Cell, sync::Arc};

use minijinja::{
    Value,
    value::{Kwargs, Object},
};

use super::{
    Effect, Expression, Gap, Outcome, Place, Purpose,
    language::{FilterInput, LANGUAGE},
    tree::{Call, Operator, Term},
    values::{Comparison, as_number, entry, is_list, is_missing, is_scalar, is_true, shown},
};
use crate::split::document::NodeRef;

/// The values of the variables.
#[derive(Default, Clone, Copy)]
pub(crate) struct Scope<'s> {
    pub(crate) item: Option<NodeRef<'s>>,
    pub(crate) scenario: &'s str,
    pub(crate) tables: Option<&'s Value>,
    pub(crate) object: Option<&'s str>,
    /// Collects the [bits](Place::bit) of the fields that were needed and had a value.
    pub(crate) present: Option<&'s Cell<u64>>,
}

struct Evaluation<'e, 's> {
    places: &'e [Place],
    scope: &'s Scope<'s>,
}

type Evaluated<'e> = Result<Outcome<'e>, String>;

impl Expression {
    pub(in crate::mapping) fn evaluate(
        &self,
        scope: &Scope<'_>,
        purpose: Purpose,
    ) -> Evaluated<'_> {
        let places = &self.places;
        Evaluation { places, scope }.term(&self.root, purpose)
    }
}

impl Scope<'_> {
    fn note_present(&self, place: &Place) {
        if let Some(present) = self.present {
            present.update(|bits| bits | place.bit);
        }
    }
}

impl<'e> Evaluation<'e, '_> {
    fn value(&self, term: &Term) -> Evaluated<'e> {
        self.term(term, Purpose::Value)
    }

    fn term(&self, term: &Term, purpose: Purpose) -> Evaluated<'e> {
        let outcome = match term {
            Term::And(both) => return self.and(both, purpose),
            Term::Or(both) => return self.or(both, purpose),
            Term::If(parts) => return self.choose(parts, purpose),
            Term::Default(both) => return self.default(both, purpose),
            Term::Not(operand) => return self.not(operand),
            Term::Compare(comparison, both) => return self.compare(*comparison, both),
            Term::Test(call) => return self.test(call),
            Term::Constant(value) => Outcome::certain(value.clone()),
            Term::Field { path, place } => self.field(path, *place),
            Term::Scenario => Outcome::certain(self.scope.scenario),
            Term::Object => Outcome::certain(self.scope.object.map_or_default(Value::from)),
            Term::Tables => Outcome::certain(self.scope.tables.cloned().unwrap_or_default()),
            Term::Entry { of, key, place } => self.entry(of, key, *place)?,
            Term::Concat(both) => self.concat(both)?,
            Term::Calculate(operator, operands) => self.calculate(operator, operands)?,
            Term::Slice(operator, operands) => self.slice(operator, operands)?,
            Term::Filter(input, call) => self.filter(*input, call)?,
            Term::List(elements) => self.list(elements)?,
            Term::Map(entries) => self.map(entries)?,
        };
        match purpose {
            Purpose::Condition if !outcome.is_missing() => self.as_condition(term, &outcome),
            _ => Ok(outcome),
        }
    }

    fn as_condition(&self, term: &Term, outcome: &Outcome<'e>) -> Evaluated<'e> {
        let truth = is_true(&outcome.value)
            .map_err(|_| self.mistyped(term, &outcome.value, "is neither true nor false"))?;
        Ok(Outcome::new(truth, outcome.gap))
    }

    fn field(&self, path: &[String], place: usize) -> Outcome<'e> {
        let found = self.scope.item.and_then(|item| item.pointer(path));
        self.found_at(found.map_or_default(NodeRef::to_variable), place)
    }

    fn found_at(&self, value: Value, place: usize) -> Outcome<'e> {
        let place = &self.places[place];
        if is_missing(&value) {
            let effect = Effect::Passed;
            return Outcome::missing(Some(Gap { place, effect }));
        }
        self.scope.note_present(place);
        Outcome::certain(value)
    }

    fn entry(&self, of: &Term, key_term: &Term, place: Option<usize>) -> Evaluated<'e> {
        let (of, key) = (self.value(of)?, self.value(key_term)?);
        let gap = Gap::worse(of.gap, key.gap);
        if of.is_missing() || key.is_missing() {
            return Ok(Outcome::missing(gap));
        }
        self.check_scalar(key_term, &key.value)?;
        let found = entry(&of.value, &key.value);
        Ok(match place {
            Some(place) if is_missing(&found) => {
                Outcome::missing(Gap::worse(gap, self.found_at(found, place).gap))
            }
            // Only the last step of `item.a[0].b` shows that the field is there.
            Some(place) if is_scalar(&found) => {
                Outcome::new(self.found_at(found, place).value, gap)
            }
            _ => Outcome::new(found, gap),
        })
    }

    fn not(&self, operand: &Term) -> Evaluated<'e> {
        let operand = self.term(operand, Purpose::Condition)?;
        Ok(match operand.is_unknown() {
            true => operand,
            false => Outcome::new(!operand.value.is_true(), operand.gap),
        })
    }

    fn and(&self, [left, right]: &[Term; 2], purpose: Purpose) -> Evaluated<'e> {
        let mut first = self.term(left, purpose)?;
        let is_first_true = self.as_condition(left, &first)?.value.is_true();
        if !is_first_true {
            if first.value.is_true() {
                first.value = false.into();
            }
            return Ok(self.unless_decided_by(right, false, first));
        }
        let second = self.term(right, purpose)?;
        Ok(match second.is_certainly(false) {
            true => second,
            false => with_gap(second, first.gap),
        })
    }

    /// If the left value is missing, the right one is its default.
    fn or(&self, [left, right]: &[Term; 2], purpose: Purpose) -> Evaluated<'e> {
        let first = self.term(left, purpose)?;
        if first.value.is_true() {
            return Ok(self.unless_decided_by(right, true, first));
        }
        let second = self.term(right, purpose)?;
        let is_default = first.is_missing() && !first.is_unknown();
        Ok(match is_default || second.is_certainly(true) {
            true => second,
            false => with_gap(second, first.gap),
        })
    }

    /// The left side of `and` or `or` has ended it. Its gap does not matter if the `right` side is certain to have that `truth`, too.
    /// The left side may guard the right one, so an error there is no error.
    fn unless_decided_by(&self, right: &Term, truth: bool, left: Outcome<'e>) -> Outcome<'e> {
        let decides = |second: Outcome<'_>| second.is_certainly(truth);
        if left.gap.is_none() || !self.term(right, Purpose::Condition).is_ok_and(decides) {
            return left;
        }
        match left.is_unknown() {
            true => Outcome::certain(truth),
            false => Outcome::certain(left.value),
        }
    }

    fn choose(
        &self,
        [condition, if_true, if_false]: &[Term; 3],
        purpose: Purpose,
    ) -> Evaluated<'e> {
        let condition = self.term(condition, Purpose::Condition)?;
        if condition.is_unknown() {
            return Ok(condition);
        }
        let chosen = if condition.value.is_true() {
            if_true
        } else {
            if_false
        };
        let mut outcome = with_gap(self.term(chosen, purpose)?, condition.gap);
        // A condition with `else` tells kinds of records apart by the fields that they have.
        let has_else = !matches!(if_false, Term::Constant(value) if value.is_undefined());
        let is_expected = |gap: &mut Gap<'_>| {
            has_else && purpose == Purpose::Condition && gap.effect == Effect::Passed
        };
        outcome.gap.take_if(is_expected);
        Ok(outcome)
    }

    fn default(&self, [value, default]: &[Term; 2], purpose: Purpose) -> Evaluated<'e> {
        let outcome = self.term(value, purpose)?;
        match outcome.is_missing() {
            true => self.term(default, purpose),
            false => Ok(outcome),
        }
    }

    fn compare(&self, comparison: Comparison, terms: &[Term; 2]) -> Evaluated<'e> {
        let (left, right) = (self.value(&terms[0])?, self.value(&terms[1])?);
        let gap = Gap::worse(left.gap, right.gap);
        if comparison.needs_order() && (left.is_missing() || right.is_missing()) {
            return self.unknown(&terms[usize::from(!left.is_missing())], gap);
        }
        if left.is_unknown() || right.is_unknown() {
            return Ok(Outcome::missing(gap));
        }
        let holds = comparison.holds(&left.value, &right.value).map_err(|_| {
            let is_right_named = self.subject(&terms[0]).is_none();
            let [named, other] = if is_right_named {
                [&right, &left]
            } else {
                [&left, &right]
            };
            let why = format!("cannot be compared with {}", shown(&other.value));
            self.mistyped(&terms[usize::from(is_right_named)], &named.value, &why)
        })?;
        // `item.a in ['', none]` expects that the field can be missing.
        let is_expected = holds && comparison == Comparison::In && left.is_missing();
        let gap = gap.filter(|_| !is_expected);
        Ok(Outcome::new(
            holds,
            gap.map(|gap| gap.at_least(Effect::Compared)),
        ))
    }

    /// `term` has no value, but one is needed. Without a gap, no field is to blame.
    fn unknown(&self, term: &Term, gap: Option<Gap<'e>>) -> Evaluated<'e> {
        match (gap, self.subject(term)) {
            (Some(gap), _) => Ok(Outcome::missing(Some(gap.at_least(Effect::Unknown)))),
            (None, Some(subject)) => Err(format!("{subject} gives no value")),
            (None, None) => Err("a value is missing".to_owned()),
        }
    }

    fn concat(&self, terms: &[Term; 2]) -> Evaluated<'e> {
        let (mut text, mut gap) = (String::new(), None);
        for term in terms {
            let part = self.value(term)?;
            self.check_scalar(term, &part.value)?;
            match part.value.as_str() {
                Some(part) => text.push_str(part),
                None if part.is_missing() => {}
                None => text.push_str(&part.value.to_string()),
            }
            // A part that has a condition may be left out.
            let is_optional = matches!(term, Term::If(_));
            let effect = if is_optional {
                Effect::Passed
            } else {
                Effect::Hole
            };
            gap = Gap::worse(gap, part.gap_with(effect));
        }
        Ok(with_gap(Outcome::certain(text), gap))
    }

    fn calculate(&self, operator: &Operator, terms: &[Term]) -> Evaluated<'e> {
        let (mut operands, gap) = self.values(terms)?;
        if let Some(missing) = operands.iter().position(is_missing) {
            return self.unknown(&terms[missing], gap);
        }
        let numbers: Option<Vec<Value>> = operands.iter().map(as_number).collect();
        operands = numbers.unwrap_or(operands);
        // minijinja would repeat a list or a text that is multiplied.
        let odd = operands.iter().position(|one| as_number(one).is_none());
        if let Some(odd) =
            odd.filter(|_| !operator.takes_texts || operands.iter().any(Value::is_number))
        {
            return Err(self.mistyped(&terms[odd], &operands[odd], "is not a number"));
        }
        Ok(Outcome::new(operator.apply(operands)?, gap))
    }

    fn slice(&self, operator: &Operator, terms: &[Term]) -> Evaluated<'e> {
        let (operands, gap) = self.values(terms)?;
        match is_missing(&operands[0]) {
            true => Ok(Outcome::missing(gap)),
            false => Ok(Outcome::new(operator.apply(operands)?, gap)),
        }
    }

    fn filter(&self, needs: FilterInput, call: &Call) -> Evaluated<'e> {
        let mut input = self.value(&call.input)?;
        if input.is_unknown() || input.is_missing() && needs == FilterInput::Scalar {
            return Ok(input);
        }
        match needs {
            FilterInput::Scalar => self.check_scalar(&call.input, &input.value)?,
            // minijinja would join the letters of a text.
            FilterInput::Scalars if is_scalar(&input.value) && !input.is_missing() => {
                input.value = Value::from_object(vec![input.value]);
            }
            FilterInput::Scalars if call.keywords.is_empty() && call.arguments.len() < 2 => {
                let mut elements = input.value.try_iter().into_iter().flatten();
                elements.try_for_each(|element| self.check_scalar(&call.input, &element))?;
            }
            FilterInput::Numbers => input.value = with_numbers(input.value),
            FilterInput::Whole => input.gap = input.gap_with(Effect::Hole),
            FilterInput::Scalars | FilterInput::Any => {}
        }
        let has_default = matches!(&*call.name, "default" | "d" | "int" | "float");
        let lacks_input = input.is_missing();
        let input_gap = input.gap.filter(|_| !(lacks_input && has_default));
        let (arguments, gap) = self.arguments(input.value, call)?;
        let gap = Gap::worse(input_gap, gap);
        match LANGUAGE.empty_state().apply_filter(&call.name, &arguments) {
            Ok(value) => Ok(with_gap(Outcome::certain(value), gap)),
            Err(_) if lacks_input => Ok(Outcome::missing(gap)),
            Err(error) => Err(self.failure(call, &arguments[0], &error)),
        }
    }

    /// A test without arguments, such as `is defined` or `is string`, expects that the value can be missing.
    fn test(&self, call: &Call) -> Evaluated<'e> {
        let input = self.value(&call.input)?;
        let asks_for_type = call.arguments.is_empty() && !matches!(&*call.name, "odd" | "even");
        match &*call.name {
            "defined" => return Ok(Outcome::certain(!input.is_missing())),
            _ if asks_for_type => {}
            _ if input.is_unknown() => return Ok(input),
            _ if input.is_missing() => {
                return Ok(Outcome::new(false, input.gap_with(Effect::Compared)));
            }
            _ => self.check_scalar(&call.input, &input.value)?,
        }
        let (arguments, gap) = self.arguments(input.value, call)?;
        let holds = LANGUAGE.empty_state().perform_test(&call.name, &arguments);
        let holds = holds.map_err(|error| self.failure(call, &arguments[0], &error))?;
        let gap = Gap::worse(input.gap.filter(|_| !asks_for_type), gap);
        Ok(with_gap(Outcome::certain(holds), gap))
    }

    /// The `input` of a filter or a test, followed by its arguments.
    fn arguments(
        &self,
        input: Value,
        call: &Call,
    ) -> Result<(Vec<Value>, Option<Gap<'e>>), String> {
        let (mut all, mut gap) = self.values(&call.arguments)?;
        all.insert(0, input);
        let mut keywords = Vec::new();
        for (name, term) in &call.keywords {
            let argument = self.value(term)?;
            gap = Gap::worse(gap, argument.gap);
            keywords.push((name.as_str(), argument.value));
        }
        if !keywords.is_empty() {
            all.push(Kwargs::from_iter(keywords).into());
        }
        Ok((all, gap))
    }

    fn list(&self, terms: &[Term]) -> Evaluated<'e> {
        let (elements, gap) = self.values(terms)?;
        Ok(with_gap(
            Outcome::certain(Value::from_object(elements)),
            gap,
        ))
    }

    fn map(&self, entries: &[[Term; 2]]) -> Evaluated<'e> {
        let (all, gap) = self.values(entries.as_flattened())?;
        let pairs = all
            .as_chunks()
            .0
            .iter()
            .cloned()
            .map(|[key, value]| (key, value));
        Ok(with_gap(Outcome::certain(Value::from_pairs(pairs)), gap))
    }

    /// The value of each term, and the worst of their gaps.
    fn values(&self, terms: &[Term]) -> Result<(Vec<Value>, Option<Gap<'e>>), String> {
        let (mut values, mut gap) = (Vec::with_capacity(terms.len() + 1), None);
        for term in terms {
            let outcome = self.value(term)?;
            gap = Gap::worse(gap, outcome.gap);
            values.push(outcome.value);
        }
        Ok((values, gap))
    }

    fn check_scalar(&self, term: &Term, value: &Value) -> Result<(), String> {
        match is_scalar(value) {
            true => Ok(()),
            false => Err(self.mistyped(term, value, "is not a single value")),
        }
    }

    fn failure(&self, call: &Call, input: &Value, error: &minijinja::Error) -> String {
        self.mistyped(
            &call.input,
            input,
            &format!("{} cannot take: {error}", call.name),
        )
    }

    /// As in `level is "high", which cannot be compared with 10`.
    fn mistyped(&self, term: &Term, value: &Value, why: &str) -> String {
        let subject = self.subject(term).unwrap_or("a value");
        format!("{subject} is {}, which {why}", shown(value))
    }

    /// The field or the table from which a term takes its value, if there is just one.
    fn subject(&self, term: &Term) -> Option<&'e str> {
        match term {
            Term::Field { place, .. }
            | Term::Entry {
                place: Some(place), ..
            } => Some(&self.places[*place].name),
            Term::Entry { of, .. } => self.subject(of),
            Term::Filter(_, call) => self.subject(&call.input),
            Term::Default(both) => self.subject(&both[0]),
            _ => None,
        }
    }
}

/// Adds a gap to an outcome. An unknown outcome has no value.
fn with_gap<'e>(outcome: Outcome<'e>, gap: Option<Gap<'e>>) -> Outcome<'e> {
    let outcome = Outcome::new(outcome.value, Gap::worse(gap, outcome.gap));
    match outcome.is_unknown() {
        true => Outcome::missing(outcome.gap),
        false => outcome,
    }
}

/// The elements of a list that are not missing, as numbers if all spell one.
fn with_numbers(list: Value) -> Value {
    if !is_list(&list) {
        return list;
    }
    let elements = list.try_iter().into_iter().flatten();
    let elements = Vec::from_iter(elements.filter(|one| !is_missing(one)));
    let numbers: Option<Vec<Value>> = elements.iter().map(as_number).collect();
    Value::from_object(numbers.unwrap_or(elements))
}

/// The variables `a` to `d` of an [`Operator`].
#[derive(Debug)]
struct Operands(Vec<Value>);

impl Object for Operands {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        let name = name.as_str()?;
        self.0.get("abcd".find(name)?).cloned()
    }
}

impl Operator {
    fn apply(&self, operands: Vec<Value>) -> Result<Value, String> {
        let result = self.code.eval(Value::from_object(Operands(operands)));
        result.map_err(|error| {
            error
                .detail()
                .map_or_else(|| error.kind().to_string(), str::to_owned)
        })
    }
}
