//! `table`.

use super::base::check_writable;
use super::{Functions, natives};
use crate::host::Host;
use crate::lua::number::{self, count, from_i64};
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, TableId, Value, Vm};

/// The functions of `table`.
pub const FUNCTIONS: &Functions = natives! {
    "concat" => concat,
    "foreach" => for_each,
    "foreachi" => for_each_index,
    "getn" => length,
    "insert" => insert,
    "maxn" => largest,
    "remove" => remove,
    "setn" => set_length,
    "sort" => sort,
};

type Done = Result<Returned, Raise>;

#[inline]
fn at(vm: &Vm, table: TableId, index: i64) -> Value {
    vm.heap.get(table, Value::Number(from_i64(index)))
}

#[inline]
fn put(vm: &mut Vm, table: TableId, index: i64, value: Value) -> Result<(), Raise> {
    vm.heap.put(table, Value::Number(from_i64(index)), value)
}

fn border(vm: &Vm, table: TableId) -> i64 {
    i64::try_from(vm.border(table)).unwrap_or(i64::MAX)
}

fn length(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    Ok(Returned::One(Value::Number(count(vm.border(table)))))
}

fn set_length(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    vm.table_arg(args, 0)?;
    Err(vm.error("'setn' is obsolete"))
}

fn largest(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let id = vm.table_arg(args, 0)?;
    let mut largest = 0.0;
    let mut place = 0;
    while let Some((key, _, next)) = vm.heap.entry(id, place) {
        if let Value::Number(key) = key
            && key > largest
        {
            largest = key;
        }
        place = next;
    }
    Ok(Returned::One(Value::Number(largest)))
}

fn insert(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let end = border(vm, table) + 1;
    let place = match args.count {
        2 => end,
        3 => vm.int_arg(args, 1)?,
        _ => return Err(vm.error("wrong number of arguments to 'insert'")),
    };
    check_writable(vm, table)?;
    let mut index = end.max(place);
    while index > place {
        vm.charge(host, 1)?;
        let value = at(vm, table, index - 1);
        put(vm, table, index, value)?;
        index -= 1;
    }
    let value = vm.arg(args, args.count - 1);
    put(vm, table, place, value)?;
    Ok(Returned::Nothing)
}

fn remove(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let end = border(vm, table);
    let place = vm.int_arg_or(args, 1, end)?;
    if place < 1 || place > end {
        return Ok(Returned::Nothing);
    }
    check_writable(vm, table)?;
    let removed = at(vm, table, place);
    for index in place..end {
        vm.charge(host, 1)?;
        let value = at(vm, table, index + 1);
        put(vm, table, index, value)?;
    }
    put(vm, table, end, Value::Nil)?;
    Ok(Returned::One(removed))
}

fn concat(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    // Lua looks at the separator before the table.
    let separator = match vm.arg(args, 1) {
        Value::Nil => None,
        _ => Some(vm.string_arg(args, 1)?),
    };
    let table = vm.table_arg(args, 0)?;
    let from = vm.int_arg_or(args, 2, 1)?;
    let to = match vm.arg(args, 3) {
        Value::Nil => border(vm, table),
        _ => vm.int_arg(args, 3)?,
    };
    let mut text = Vec::new();
    let mut index = from;
    while index <= to {
        match at(vm, table, index) {
            Value::Str(part) => vm.append(host, &mut text, part, WHOLE)?,
            Value::Number(part) => number::write(&mut text, part),
            other => {
                let kind = other.type_name();
                return Err(vm.error(&format!(
                    "invalid value ({kind}) at index {index} in table for 'concat'"
                )));
            }
        }
        if let Some(separator) = separator.filter(|_| index < to) {
            vm.append(host, &mut text, separator, WHOLE)?;
        }
        vm.charge(host, 1)?;
        vm.heap.check_room(text.len())?;
        index = index.saturating_add(1);
    }
    vm.heap.string_from(text.into()).map(Returned::One)
}

fn function_arg(vm: &mut Vm, args: Args) -> Result<Value, Raise> {
    match vm.arg(args, 1) {
        function @ (Value::Function(_) | Value::Native(_)) => Ok(function),
        _ => Err(vm.argument_type_error(args, 1, "function")),
    }
}

fn for_each(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let id = vm.table_arg(args, 0)?;
    let function = function_arg(vm, args)?;
    let mut key = Value::Nil;
    loop {
        let table = vm.heap.tables.get(id.0);
        let entry =
            table.and_then(|table| vm.heap.entry(id, table.place_after(key, &vm.heap.strings)?));
        let Some((next, value, _)) = entry else { return Ok(Returned::Nothing) };
        let result = vm.call_value(host, function, &[next, value])?;
        if !result.is_nil() {
            return Ok(Returned::One(result));
        }
        key = next;
    }
}

fn for_each_index(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let function = function_arg(vm, args)?;
    for index in 1..=border(vm, table) {
        let value = at(vm, table, index);
        let result = vm.call_value(host, function, &[Value::Number(from_i64(index)), value])?;
        if !result.is_nil() {
            return Ok(Returned::One(result));
        }
    }
    Ok(Returned::Nothing)
}

// ---- Sorting ----

/// A sort under way. The sort is not stable, and scripts can observe both the order of equal elements and the calls of their order
/// function. It therefore follows the design of PUC-Rio's Lua 5.1, which is Sedgewick's quicksort: the first, middle and last element
/// are put in order, the middle one is the pivot and waits in the last place but one, the scans from both ends stop at elements equal
/// to the pivot, and the shorter part is sorted first.
struct Sorter {
    table: TableId,
    order: Option<Value>,
}

fn sort(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let order = if vm.arg(args, 1).is_nil() { None } else { Some(function_arg(vm, args)?) };
    let end = border(vm, table);
    if end > 1 {
        check_writable(vm, table)?;
    }
    // A register above the arguments keeps the pivot while the order function runs.
    let pivot = args.base + args.count.max(2);
    vm.ensure_stack(pivot + 1)?;
    vm.thread.top = pivot + 1;
    let sorter = Sorter { table, order };
    let mut parts = vec![(1, end)];
    while let Some((low, high)) = parts.pop() {
        if low < high
            && let Some((shorter, longer)) = sorter.divide(vm, host, pivot, low, high)?
        {
            parts.push(longer);
            parts.push(shorter);
        }
    }
    Ok(Returned::Nothing)
}

type Part = (i64, i64);

impl Sorter {
    fn less(&self, vm: &mut Vm, host: &mut dyn Host, x: Value, y: Value) -> Result<bool, Raise> {
        vm.charge(host, 2)?;
        match self.order {
            Some(order) => Ok(vm.call_value(host, order, &[x, y])?.is_true()),
            None => vm.is_less(host, x, y),
        }
    }

    /// Puts two elements in order; tells whether they were exchanged.
    fn order(&self, vm: &mut Vm, host: &mut dyn Host, low: i64, high: i64) -> Result<bool, Raise> {
        let (x, y) = (at(vm, self.table, low), at(vm, self.table, high));
        let exchange = self.less(vm, host, y, x)?;
        if exchange {
            self.exchange(vm, low, high)?;
        }
        Ok(exchange)
    }

    fn exchange(&self, vm: &mut Vm, i: i64, j: i64) -> Result<(), Raise> {
        let (x, y) = (at(vm, self.table, i), at(vm, self.table, j));
        put(vm, self.table, i, y)?;
        put(vm, self.table, j, x)
    }

    /// Divides a part at a pivot; `None` if it is in order already.
    fn divide(
        &self,
        vm: &mut Vm,
        host: &mut dyn Host,
        pivot_place: usize,
        low: i64,
        high: i64,
    ) -> Result<Option<(Part, Part)>, Raise> {
        self.order(vm, host, low, high)?;
        if high - low == 1 {
            return Ok(None);
        }
        let middle = i64::midpoint(low, high);
        if !self.order(vm, host, low, middle)? {
            self.order(vm, host, middle, high)?;
        }
        if high - low == 2 {
            return Ok(None);
        }
        let pivot = at(vm, self.table, middle);
        vm.set_register(pivot_place, pivot);
        self.exchange(vm, middle, high - 1)?;
        let (mut i, mut j) = (low, high - 1);
        loop {
            i += 1;
            while self.less(vm, host, at(vm, self.table, i), pivot)? {
                if i > high {
                    return Err(vm.error("invalid order function for sorting"));
                }
                i += 1;
            }
            j -= 1;
            while self.less(vm, host, pivot, at(vm, self.table, j))? {
                if j < low {
                    return Err(vm.error("invalid order function for sorting"));
                }
                j -= 1;
            }
            if j < i {
                break;
            }
            self.exchange(vm, i, j)?;
        }
        self.exchange(vm, high - 1, i)?;
        let (left, right) = ((low, i - 1), (i + 1, high));
        Ok(Some(if i - low < high - i { (left, right) } else { (right, left) }))
    }
}
