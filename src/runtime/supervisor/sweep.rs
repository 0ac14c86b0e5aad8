//! Gives a run of a sweep its values and its earlier files.

use std::io;

use crate::model::files::is_path;
use crate::model::sweep::replace_names;
use crate::runtime::protocol::Start;
use crate::runtime::storage::run_place;

/// Prepares a task if it is a run. The task's folder must be the current one, and have its owner.
pub(super) fn begin(start: &mut Start) -> io::Result<()> {
    let Some(index) = start.batch.as_ref().and_then(|batch| batch.iter().next()) else {
        return Ok(());
    };
    let Some(sweep) = start.command.options().sweep else { return Ok(()) };

    let values = sweep.values(index);
    let has_names = |name: &[u8]| sweep.variables.iter().any(|it| it.as_bytes() == name);
    let variables = start.env.iter_mut().filter(|(name, _)| has_names(name));
    for word in start.command.args.iter_mut().chain(variables.map(|(_, value)| value)) {
        *word = replace_names(word, &values).into();
    }
    // The home gives the other elements to other tasks.
    start.batch.iter_mut().for_each(|batch| batch.count = 1);

    if let Some(place) = sweep.place(index).filter(|place| is_path(place.as_bytes())) {
        start.notices.extend(run_place::spread(".".as_ref(), index, &place)?);
    }
    Ok(())
}
