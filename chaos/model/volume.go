package model

import (
	"math"
	"time"
)

// SectorSize is the number of bytes that a disk writes atomically.
const SectorSize = 512

// IOKind is the type of a request to a volume.
type IOKind string

// Requests to a volume.
const (
	IORead  IOKind = "read"
	IOWrite IOKind = "write"
	IOFlush IOKind = "flush"
)

// Garbage is the version of a sector whose content no client has written there.
const Garbage = math.MaxUint64

// IO is one request to the synchronous volume. Each sector has a single writer, which sends one
// request at a time. Reads and flushes are recorded only if they succeed.
type IO struct {
	Kind   IOKind
	Sector int64 // the first sector
	// Versions identifies the content of each sector that was read or written. Zeros, which a trim
	// writes, have version 0. Any other version belongs to one write.
	Versions     []uint64
	Call, Return time.Duration
	Outcome      Outcome
	IsFUA        bool
	// MayBeInTransit is set for a write with an unknown outcome that the server may still receive.
	MayBeInTransit bool
}

// Attachment is one response to a request to attach the synchronous volume.
type Attachment struct {
	ID           string
	Call, Return time.Duration
}

// VolumeHistory is what the host of the synchronous volume has observed.
type VolumeHistory struct {
	IOs         []IO
	Attachments []Attachment
	Errors      []string        // error replies of the server
	Losses      []time.Duration // times of the event volume.writes_lost
}

// Mirror is the final state of one replica of the synchronous volume.
type Mirror struct {
	Node, State string
	Sum         string // checksum of the replica's file
}
