package policy

import "time"

// The timings of the policy. The cluster's timeout scale multiplies them, unless a comment says
// otherwise.
const (
	// ConfirmTime is how long after one node another may report a fault that both have.
	ConfirmTime = 3 * time.Second
	// MissingPoolTime is how long a pool may be missing on a node that is up before its shares fail over.
	MissingPoolTime = 10 * time.Second
	// ResignTime is how long a primary that cannot open or export its replica keeps its role.
	ResignTime = 5 * time.Second
	// FailedRevertTime is how long an asynchronous active replica may fail to revert before it fails over.
	FailedRevertTime = 15 * time.Second
	// PromotionTimeout is how long a planned promotion may block writes before it is cancelled.
	PromotionTimeout = 60 * time.Second
	// A slow disk has these times to stop the writes of a handover, and then counts as failed. A
	// synchronous volume waits less, because its failover loses nothing.
	SlowShareTime, SlowMirrorTime = 20 * time.Second, 5 * time.Second

	// A share may have Budget role failures within BudgetWindow. Beyond that, a replica that has failed
	// gets the role again after RetryDelay, which doubles with each further failure.
	Budget       = 3
	BudgetWindow = 5 * time.Minute
	RetryDelay   = 30 * time.Second

	// A displaced volume returns to a pool that has been steady for BudgetWindow. Each further failure
	// of its replica there within relapseWindow multiplies that time by relapseFactor.
	relapseWindow = 24 * time.Hour
	relapseFactor = 4
	// rebalanceCooldown is how long no volume returns after a rebalance has failed or was cancelled.
	rebalanceCooldown = time.Hour
	// abandonedClientsWait is how long clients are assumed to wait for a primary that has handed over.
	// Afterwards, an operator may have directed them to the new one.
	abandonedClientsWait = time.Hour

	// maxAvoidableLoss is how many writes a share may lose in order to leave a node that still runs,
	// or to a standby that is out of sync if its type has no max_rpo.
	maxAvoidableLoss = time.Minute
	// blamedNodeWait is longer than the leader keeps a blamed node down that has shares to serve.
	blamedNodeWait = 15 * time.Second
	// brokenShareTime is how long a share must have a fault before its server stops staying for it.
	// It is not scaled.
	brokenShareTime = 10 * time.Second
)

// The timings of repairs. Like rebuild_after, they do not depend on the timeout scale.
const (
	// Clients that need a lost mirror wait for it for BriefOutage, in which a server restarts, plus
	// CopyTimePerGiB of their volume, but at most for RebootTime, in which a machine does.
	BriefOutage    = 30 * time.Second
	CopyTimePerGiB = 10 * time.Second
	RebootTime     = 5 * time.Minute
	// StableTime is how long a pool must work until its earlier failures are forgotten.
	StableTime = 30 * time.Minute
	// FailedMoveCooldown keeps a drain or repair from constantly repeating a copy that cannot succeed.
	FailedMoveCooldown = time.Hour
)
