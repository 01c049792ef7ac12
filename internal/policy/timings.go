package policy

import "time"

// The timings of the policy. The cluster's timeout scale multiplies them, unless a comment says
// otherwise.
const (
	// ConfirmTime is how long after one node another may report a fault that both have.
	ConfirmTime = 3 * time.Second
)
