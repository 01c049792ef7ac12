package cairn

// Quota holds the resource limits of one project.
type Quota struct {
	Project ProjectID
	Limits  Limits
	Volumes VolumeLimits `since:"3"`
	// Records and MetadataBytes limit how many rows and how much metadata the project's members may
	// add to the replicated state. Zero selects the default.
	Records       OwnLimit `since:"8"`
	MetadataBytes OwnLimit `since:"8"`
}

// Limits holds the maximum resources that a project may use. A limit may be Unlimited. Usage holds
// the matching counters.
type Limits struct {
	Shares        int64
	Bytes         int64
	Snapshots     int64
	SnapshotBytes int64
}

// Unlimited is the value of a limit that imposes no maximum.
const Unlimited int64 = -1

// VolumeLimits holds a project's separate limits for volumes. A resource with a limit set here does
// not count against the matching share limit.
type VolumeLimits struct {
	Volumes       OwnLimit
	Bytes         OwnLimit
	Snapshots     OwnLimit
	SnapshotBytes OwnLimit
}

// OwnLimit is an optional quota limit; the zero value means that it is not set. If a volume limit
// is not set, volumes count against the matching share limit, as they did in the first release.
type OwnLimit int64

// MakeOwnLimit returns an OwnLimit that is set to n, which may be Unlimited.
func MakeOwnLimit(n int64) OwnLimit {
	if n == Unlimited {
		return OwnLimit(Unlimited)
	}
	return OwnLimit(n + 1)
}

// Get returns the limit and reports whether it is set.
func (l OwnLimit) Get() (n int64, isSet bool) {
	if l == OwnLimit(Unlimited) {
		return Unlimited, true
	}
	return int64(l) - 1, l != 0
}

// Usage is a project's current resource consumption. The state machine updates it in the same
// transaction that changes the resources.
type Usage struct {
	Project       ProjectID
	Shares        int64
	Bytes         int64
	Snapshots     int64
	SnapshotBytes int64
	Volumes       Limits `since:"3"` // The portion of the totals above that volumes use.
}
