//! A shell script that calls the functions of `host.sh`.

const FUNCTIONS: &str = include_str!("host.sh");

#[derive(Default)]
pub(super) struct Script {
    calls: String,
}

impl Script {
    /// Returns a script with one call.
    pub(super) fn of(function: &'static str, arguments: &[&str]) -> Self {
        let mut script = Self::default();
        script.call(function, arguments);
        script
    }

    /// Adds a call. The arguments reach the function as plain text.
    pub(super) fn call(&mut self, function: &'static str, arguments: &[&str]) {
        self.calls.push_str(function);
        for argument in arguments {
            self.calls += &format!(" '{}'", argument.replace('\'', r"'\''"));
        }
        self.calls.push('\n');
    }

    /// Returns the whole script. The shell reads the block of calls to its end before it runs the
    /// first call, so a truncated script has no effect.
    pub(super) fn text(&self) -> String {
        format!("{FUNCTIONS}\n{{\n:\n{}}} </dev/null\n", self.calls)
    }
}
