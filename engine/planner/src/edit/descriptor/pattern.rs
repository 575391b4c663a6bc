//! What the state of `MATCH_RECOGNIZE` means. Variables are numbered, so renaming one changes nothing.

use super::{Call, Descriptor, aggregate_call};
use crate::edit::flow::conditions;
use crate::edit::term::{Column, joined};
use crate::operators::pattern::{Condition, Function, Operand, PatternPlan, Variable};

impl Descriptor {
    pub(super) fn pattern(&mut self, plan: &PatternPlan) {
        let PatternPlan { by, clock, pattern, variables, operands, measures, skip, within_us, emits_event_time } = plan;
        self.partitioning(by);
        self.clock(Some(*clock));
        self.parameters.extend([("pattern", pattern.to_string()), ("skip", format!("{skip:?}"))]);
        self.parameters.extend(within_us.map(|us| ("within", format!("{us} us"))));

        let input = &self.inputs[0];
        let terms: Vec<String> = operands.iter().map(|operand| call(operand).text(input)).collect();
        for (at, Variable { flag, condition }) in variables.iter().enumerate() {
            let rest = condition.as_ref().map(|Condition { operands: read, filter, predicate: _ }| {
                let schema = Condition::schema(operands, read);
                let terms = read.iter().map(|at| terms[*at].clone());
                let columns = terms.chain(["test".to_owned()]).zip(schema.fields());
                conditions(filter, columns.map(|(term, field)| Column::new(term, field, [])).collect())
            });
            let parts = flag.map(|column| input.columns[column].term.to_string()).into_iter().chain(rest);
            self.parameters.push(("define", format!("v{at}({})", joined(parts, " and "))));
        }

        self.parameters.push(("operands", terms.join(", ")));
        self.settings.extend(emits_event_time.then(|| ("event time", "of the last row".to_owned())));
        self.outputs.clear();
        for measure in measures {
            self.add_call(call(measure));
        }
    }
}

fn call(operand: &Operand) -> Call {
    let Operand { variables, function, output: _ } = operand;
    let Call { shape, columns } = match function {
        Function::First { column, offset } => Call { shape: format!("first[{offset}]"), columns: vec![*column] },
        Function::Last { column, offset } => Call { shape: format!("last[{offset}]"), columns: vec![*column] },
        Function::Aggregate(call) => aggregate_call(call, usize::MAX),
        Function::Deferred { columns, arguments: _, text, call } => {
            Call { shape: format!("{}[of {text}]", aggregate_call(call, usize::MAX).shape), columns: columns.clone() }
        }
    };
    Call { shape: format!("{shape}[variables {variables:b}]"), columns }
}
