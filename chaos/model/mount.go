package model

import "time"

// MountHistory is what the clients that have mounted the mirrored share have observed. They repeat a
// call until the server responds, so no outcome is unknown.
type MountHistory struct {
	Calls   int
	Longest time.Duration // of all calls
	Errors  []string
	Locks   []FileLock
	Reads   []FileRead
}

// FileLock is a time during which a client had the lock of the shared file: from the server's
// response until the client asked to release the lock.
type FileLock struct {
	Client   int
	From, To time.Duration
}

// FileRead is the state of a file or a directory that no other client could change meanwhile.
type FileRead struct {
	Path         string
	At           time.Duration
	Found        string
	Acknowledged string // the state after the last change
}
