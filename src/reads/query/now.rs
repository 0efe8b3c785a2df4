//! Evaluates the times `NOW()` and `NOW() ± duration`. The messages are those of Temporal 1.33
//! (common/persistence/visibility/store/query/converter.go, evalDatetimeExpr).

use super::Invalid;
use super::ast::Expr;
use super::literal::duration_nanos;

/// Returns the time that a function call or an arithmetic expression stands for, in nanoseconds.
pub(super) fn evaluate(expr: &Expr, now: i64) -> Result<i64, Invalid> {
    let unsupported =
        || Invalid::unsupported(format!("expression \"{expr}\", only NOW() and NOW() +/- 'duration' are supported"));
    let (operator, function, offset) = match expr {
        Expr::Function { name, arguments } if name.eq_ignore_ascii_case("now") && arguments.is_empty() => {
            return Ok(now);
        }
        Expr::Function { .. } => return Err(Invalid::unsupported(format!("function \"{expr}\""))),
        Expr::Binary { operator, operands } => match operands.as_slice() {
            [function @ Expr::Function { .. }, offset] => (*operator, function, offset),
            _ => return Err(unsupported()),
        },
        _ => return Err(unsupported()),
    };
    let now = evaluate(function, now)?;
    if !matches!(operator, "+" | "-") {
        return Err(Invalid::unsupported(format!("operator \"{operator}\" in \"{expr}\", only + and - are supported")));
    }
    let (Expr::Text(offset) | Expr::Number(offset)) = offset else {
        return Err(Invalid::expression(format!(
            "duration offset in \"{expr}\" must be a quoted string or integer nanoseconds, \
             e.g. NOW() - '5h' or NOW() - 300000000000"
        )));
    };
    let offset =
        duration_nanos(offset).map_err(|why| Invalid::expression(format!("invalid duration in \"{expr}\": {why}")))?;
    Ok(if operator == "+" { now.saturating_add(offset) } else { now.saturating_sub(offset) })
}
