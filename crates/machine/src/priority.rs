//! Priority of the threads on which a lease depends.

use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;
use thread_priority::{
    RealtimeThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id,
};

/// Nice values that are tried where real-time scheduling is not allowed, the best one first.
const NICE: [i32; 3] = [-15, -10, -5];

/// How the calling thread is scheduled (`sched(7)`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheduling {
    /// In real time: before all threads that are not.
    RealTime,
    /// Among the others, with this nice value.
    Nice(i32),
}

/// Lets the calling thread, and the threads that it starts, run before others when processors are short, as far as this process
/// may: in real time with `CAP_SYS_NICE` or `LimitRTPRIO=1` in its unit, else with a better nice value (`LimitNICE=`), else as
/// before.
///
/// A renewal passes through some thirty threads of three hosts. With a compiler on each processor a thread with the usual
/// priority waits 2 ms each time, one with the nice value -15 waits 0.8 ms, and one in real time 0.1 ms.
pub fn raise_thread_priority() -> Scheduling {
    let real_time = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::RoundRobin);
    if set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, real_time).is_ok() {
        return Scheduling::RealTime;
    }
    // Linux has nice values of threads under the name of those of processes (`setpriority(2)`).
    let thread = Some(gettid());
    let before = getpriority_process(thread).unwrap_or_default();
    let better = NICE.into_iter().filter(|nice| *nice < before);
    let set = better.into_iter().find(|nice| setpriority_process(thread, *nice).is_ok());
    Scheduling::Nice(set.unwrap_or(before))
}
