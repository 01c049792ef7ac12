package cairn

import "time"

// TransferLease is how long an import or export continues after its client last renewed the lease.
const TransferLease = 20 * time.Second

// The steps of an import, in order. An export has the last three.
const (
	StepCreating     = "creating"     // the pool creates the empty volume
	StepOpening      = "opening"      // the node opens the volume, so that it sees every write error
	StepAttaching    = "attaching"    // the exporter applies the task's attachment
	StepTransferring = "transferring" // the client copies the data
	StepFinishing    = "finishing"    // the node removes the attachment, and flushes an import
)
