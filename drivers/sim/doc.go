// Package sim simulates the storage tools zfs, zpool and exportfs behind tool.Runner and
// tool.Streamer. Drivers and their crash sweeps run against it quickly, without root or a kernel
// module.
//
// Its output matches the real tools exactly: the transcripts in testdata are recorded from the real
// tools, and a test checks the simulator against every line. It never guesses. An option, property
// or situation that was not recorded yields a Go error that begins with "sim: not simulated", which
// no driver can mistake for tool output.
//
// Metadata is kept in memory. Contents are real directories below the simulator's directory, so
// tests write to a dataset's mountpoint and read its snapshots as on a real machine. Behavior that
// would need privileges is not simulated:
//
//   - Limits do not stop writers. quota, refquota and reservations only affect the tool's
//     output and make commands fail.
//   - readonly, canmount and mount options are only stored as properties. A mounted dataset's
//     contents are at its mountpoint, and an unmounted one's are not.
//   - Reading does not modify a dataset. On a real pool with atime=on it does, and a later
//     incremental stream is rejected.
//   - Snapshots are writable. They are at <mountpoint>/.zfs/snapshot/<name>, where .zfs is a
//     symbolic link that appears in directory listings.
//   - Sizes are file sizes plus a small overhead per dataset. Nothing is compressed, and the
//     space unique to a snapshot is estimated per file.
//
// Every command is atomic: it is complete when Run returns nil, and has changed nothing when it
// fails. The exceptions match the real tool: the state that "zfs receive -s" retains, a clone that
// cannot be mounted, and some of several settings.
package sim
