//! Priority of the threads on which a lease depends.

use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;
use thread_priority::{
    RealtimeThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

/// Nice values to try if real-time scheduling is not allowed, the best one first.
const NICE: [i32; 3] = [-15, -10, -5];

/// How the calling thread is scheduled (`sched(7)`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheduling {
    /// Real-time: ahead of all normal threads.
    RealTime,
    /// Normal scheduling with this nice value.
    Nice(i32),
}

/// Raises the priority of the calling thread, and of the threads it starts, as far as permitted.
/// Uses real-time scheduling with `CAP_SYS_NICE` or `LimitRTPRIO=1` in the unit, otherwise a better
/// nice value (`LimitNICE=`), otherwise no change.
///
/// A renewal passes through about thirty threads on three hosts. With a compiler on each processor,
/// each wake-up waits 2 ms at normal priority, 0.8 ms at nice -15, and 0.1 ms in real time.
pub fn raise_thread_priority() -> Scheduling {
    let real_time = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::RoundRobin);
    if set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, real_time).is_ok() {
        return Scheduling::RealTime;
    }

    // On Linux the per-process call sets the nice value of a single thread (`setpriority(2)`).
    let thread = Some(gettid());
    let before = getpriority_process(thread).unwrap_or_default();
    let better = NICE.into_iter().filter(|nice| *nice < before);
    let set = better
        .into_iter()
        .find(|nice| setpriority_process(thread, *nice).is_ok());
    Scheduling::Nice(set.unwrap_or(before))
}
