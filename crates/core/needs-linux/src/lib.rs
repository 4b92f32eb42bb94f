//! Stops a build for another system than Linux, before other crates fail with obscure errors.
//! In a checkout, `.cargo/rustc-wrapper.cmd` does that even earlier.
//!
//! Cargo begins with the crates that most others wait for. So this crate has no dependencies, and
//! the lowest crate of the program depends on it.

#[cfg(not(target_os = "linux"))]
compile_error!(
    "twinsite needs Linux: build it in a virtual machine, in WSL 2, or in a container \
     (`docker run --rm -it -v .:/src -w /src rust:1.95`)."
);
