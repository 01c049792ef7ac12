package replica

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
)

// strategy is a method of replication between the replicas of a share. An attempt calls observe,
// decide and perform in a loop, and then reportHealth, report and finish once. A strategy lives for
// one attempt.
type strategy interface {
	// observe adds the state of replication to an observation.
	observe(ctx context.Context, have *observation) error
	// decide plans the next steps. It must not plan the export of an active replica that may have
	// outdated data. An error ends the attempt without a report.
	decide(ctx context.Context) (decision, error)
	// perform receives each step first. If it neither handles the step nor fails, the attempt
	// passes the step to the pool or the exporter.
	perform(ctx context.Context, s Step) (handled bool, err error)
	// reportHealth passes the health of replication to Config.ObserveReplication.
	reportHealth(ctx context.Context)
	// report adds what the state machine needs for a promotion. failure is the replica's fault.
	report(have *cairn.ReplicaHave, failure error)
	// finish runs after an attempt without failures. It returns when the next pass is due.
	finish(ctx context.Context) (again time.Duration, err error)
}

// decision is the result of planning.
type decision struct {
	steps   []Step
	blocked error // Why no step can reach the desired state. It is reported as a fault.
}
