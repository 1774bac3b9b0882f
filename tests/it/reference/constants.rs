//! Evaluates the numeric constants of the product, and writes them with their unit.

use super::source::{self, File};

/// The value of an expression. The name of its last constant gives the unit: `_BYTES`, `_MS`, `_S`, or else a
/// count.
pub fn show(expression: &str) -> String {
    let value = evaluate(expression, None);
    if expression.ends_with("_BYTES") {
        bytes(value)
    } else if expression.ends_with("_MS") {
        duration(value)
    } else if expression.ends_with("_S") {
        duration(value * 1_000)
    } else {
        grouped(value)
    }
}

/// Evaluates shifts, sums, differences and products without parentheses. A constant of `scope` hides those of
/// other files.
fn evaluate(expression: &str, scope: Option<&File>) -> u64 {
    let split = |operator: &str| {
        expression.rsplit_once(operator).map(|(left, right)| (evaluate(left, scope), evaluate(right, scope)))
    };
    if let Some((left, right)) = split("<<") {
        return left << right;
    }
    if let Some((left, right)) = split("+") {
        return left + right;
    }
    if let Some((left, right)) = split("-") {
        return left - right;
    }
    if let Some((left, right)) = split("*") {
        return left * right;
    }
    let operand = expression.split(" as ").next().unwrap().trim();
    if operand == "i32::MAX" {
        return i32::MAX.unsigned_abs().into();
    }
    if let Ok(number) = operand.replace('_', "").parse() {
        return number;
    }
    let own = scope.and_then(|file| Some((file, file.constant(operand)?)));
    let (file, definition) = own.unwrap_or_else(|| source::constant(operand.rsplit("::").next().unwrap()));
    evaluate(definition, Some(file))
}

/// In the largest unit that gives a whole number of quarters.
fn bytes(value: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|&(_, size)| value >= size && value.is_multiple_of(size / 4)) {
        Some((unit, size)) => {
            let fraction = ["", ".25", ".5", ".75"][usize::try_from(value % size * 4 / size).unwrap()];
            format!("{}{fraction} {unit}", grouped(value / size))
        }
        None => format!("{} bytes", grouped(value)),
    }
}

/// In the largest unit that gives a whole number from 2 to 999, or else in seconds or milliseconds.
fn duration(ms: u64) -> String {
    let units = [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000)];
    let fitting =
        units.into_iter().find(|&(_, size)| (2..1_000).contains(&(ms / size)) && ms.is_multiple_of(size));
    let (unit, size) = fitting.unwrap_or(if ms.is_multiple_of(1_000) { ("s", 1_000) } else { ("ms", 1) });
    format!("{} {unit}", grouped(ms / size))
}

fn grouped(value: u64) -> String {
    match value / 1_000 {
        0 => value.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), value % 1_000),
    }
}

#[test]
fn constants_evaluate_as_the_compiler_evaluates_them() {
    use aspen_model::limits;
    for (name, compiled) in [
        ("VALUE_MAX_BYTES", limits::VALUE_MAX_BYTES),
        ("ENTRY_MAX_BYTES", limits::ENTRY_MAX_BYTES),
        ("DELETE_CEILING_KEYS", limits::DELETE_CEILING_KEYS),
        ("api/lib:HTTP_HEADER_MAX_BYTES", aspen_api::HTTP_HEADER_MAX_BYTES),
    ] {
        assert_eq!(evaluate(name, None), compiled as u64, "{name}");
    }
    assert_eq!(evaluate("10 - 3 - 2 + 2 * 4", None), 13);
}

#[test]
fn values_are_shown_without_rounding() {
    assert_eq!([1536 << 10, 1528 << 10, 1025].map(bytes), ["1.5 MiB", "1,528 KiB", "1,025 bytes"]);
    assert_eq!([250, 60_000, 300_000].map(duration), ["250 ms", "60 s", "5 minutes"]);
}
