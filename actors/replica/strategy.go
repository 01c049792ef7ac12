package replica

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
)

// strategy is a method of replication between the replicas of a share. Each reconciliation attempt
// creates its own strategy. The attempt calls observeReplication, planNextSteps and performStep in
// a loop, and then reportReplicationHealth, addToReport and finishAttempt once.
type strategy interface {
	// observeReplication adds the state of replication to the have argument.
	observeReplication(ctx context.Context, have *observation) error
	// planNextSteps returns the steps that can run now. It must not plan the export of an active
	// replica that may have outdated data. After an error, nothing is reported to the state
	// machine.
	planNextSteps(ctx context.Context) (decision, error)
	// performStep lets the strategy execute a step. If it returns false and no error, the caller
	// passes the step to the pool or the exporter.
	performStep(ctx context.Context, s Step) (handled bool, err error)
	// reportReplicationHealth passes the health of replication to Config.ObserveReplication.
	reportReplicationHealth(ctx context.Context)
	// addToReport adds to the replica's status report the progress that the state machine needs for
	// a promotion. failure is the replica's fault.
	addToReport(have *cairn.ReplicaHave, failure error)
	// finishAttempt runs after a reconciliation attempt succeeds, and returns the delay until the
	// next reconciliation.
	finishAttempt(ctx context.Context) (again time.Duration, err error)
}

// decision holds the planned steps, or the reason why the desired state is unreachable.
type decision struct {
	steps   []Step
	blocked error // Why no step can reach the desired state. It is reported as a fault.
}
