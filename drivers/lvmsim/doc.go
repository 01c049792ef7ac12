// Package lvmsim simulates LVM behind tool.Runner: lvs, lvcreate, lvchange, lvextend, lvrename,
// lvremove and the tools that read a thin pool's metadata. Drivers and their crash sweeps run
// against it quickly, without root or a device mapper.
//
// Its output matches that of the real tools exactly. The transcripts in testdata were recorded from
// them, and a test compares the simulator with every line. The simulator never guesses: an option,
// column or situation that was not recorded returns a Go error that starts with "lvmsim: not
// simulated", which no driver can mistake for a tool's output.
//
// There is one volume group with one thin pool, and the metadata is in memory. A logical volume is
// a sparse file. While the volume is active, the device path that lvs reports is a symbolic link to
// that file. Using files has these limits:
//
//   - A read-only volume is a file without write permission, which does not stop root.
//   - A full pool does not stop writers. Their data counts in data_percent.
//   - A volume is in use while this process has its file open, or while a test marks it busy.
//   - Equal blocks at the same offset of a volume and its snapshot count as one shared block,
//     however they were written.
//
// Every command is atomic: it has taken effect if Run returns nil, and has changed nothing if it
// fails. The exceptions are commands that name several volumes and commands that a test kills.
package lvmsim
