//! Finds all metrics in the source code. Types and descriptions come from the `describe_*!` calls,
//! and labels come from the calls that record values. The source is parsed because no single server
//! registers the metrics of every deployment.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    Expr, Token,
    parse::ParseStream,
    visit::{self, Visit},
};

use super::{parse_sources, string_literal};

const METRIC_TYPES: [&str; 3] = ["counter", "gauge", "histogram"];

#[derive(Default)]
pub(super) struct DocumentedMetric {
    pub(super) type_and_description: Option<(&'static str, String)>,
    pub(super) labels: BTreeSet<String>,
}

pub(super) fn collect_metrics() -> BTreeMap<String, DocumentedMetric> {
    let mut collector = MetricCallCollector::default();
    for file in parse_sources(&["counter!", "gauge!", "histogram!", "\"kvstore_"]) {
        collector.visit_file(&file);
    }

    let mut metrics = BTreeMap::<String, DocumentedMetric>::new();
    for call in &collector.calls {
        let Some(name) = call.metric_name(&collector.constants) else {
            // Names computed at run time are checked by the integration tests, which scrape a real
            // server.
            assert!(
                !call.is_description,
                "a description must name its metric with a literal or a constant"
            );
            continue;
        };

        metrics.entry(name).or_default().add_call(call);
    }
    metrics
}

/// Collects the calls of metric macros, and the constants that those calls may use as metric names.
#[derive(Default)]
struct MetricCallCollector {
    constants: BTreeMap<String, String>,
    calls: Vec<MetricMacroCall>,
}

struct MetricMacroCall {
    metric_type: &'static str,
    is_description: bool,
    arguments: Vec<Expr>,
}

impl Visit<'_> for MetricCallCollector {
    fn visit_item_const(&mut self, item: &syn::ItemConst) {
        if let Some(value) =
            string_literal(&item.expr).filter(|value| value.starts_with("kvstore_"))
        {
            let previous = self.constants.insert(item.ident.to_string(), value);
            assert!(previous.is_none(), "two metric constants are named {}", item.ident);
        }
        visit::visit_item_const(self, item);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        let macro_name = call.path.segments.last().unwrap().ident.to_string();
        let is_description = macro_name.starts_with("describe_");
        let type_name = macro_name.trim_start_matches("describe_");
        let Some(metric_type) = METRIC_TYPES.into_iter().find(|known| *known == type_name) else {
            return;
        };

        let arguments = call.parse_body_with(parse_arguments).unwrap();
        self.calls.push(MetricMacroCall { metric_type, is_description, arguments });
    }
}

/// Parses the arguments of a metric macro, keeping only the label of each `label => value` pair.
fn parse_arguments(input: ParseStream<'_>) -> syn::Result<Vec<Expr>> {
    let mut arguments = Vec::new();
    while !input.is_empty() {
        arguments.push(input.parse()?);
        let arrow: Option<Token![=>]> = input.parse()?;
        if arrow.is_some() {
            let _label_value: Expr = input.parse()?;
        }
        input.parse::<Option<Token![,]>>()?;
    }
    Ok(arguments)
}

impl MetricMacroCall {
    /// Returns the value of the first argument, if it is a literal or one of the `constants`.
    fn metric_name(&self, constants: &BTreeMap<String, String>) -> Option<String> {
        match &self.arguments[0] {
            Expr::Path(path) => {
                let constant_name = path.path.segments.last().unwrap().ident.to_string();
                constants.get(&constant_name).cloned()
            }
            other => string_literal(other),
        }
    }
}

impl DocumentedMetric {
    /// Records the description or the labels that a macro call provides.
    fn add_call(&mut self, call: &MetricMacroCall) {
        let (_name, other_arguments) = call.arguments.split_first().unwrap();
        let mut literals = other_arguments.iter().filter_map(string_literal);
        if call.is_description {
            self.type_and_description =
                literals.next().map(|description| (call.metric_type, description));
        } else {
            self.labels.extend(literals);
        }
    }
}
