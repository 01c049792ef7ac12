package fsm

import "github.com/cairn-storage/cairn"

// clusterLockVerbs maps the test script verbs for the cluster's lock to their command builders.
var clusterLockVerbs = map[string]func(*story, *args) Command{
	"lock-cluster": func(_ *story, a *args) Command {
		return &LockCluster{Recovery: parseRecoveryKey(a), Nodes: parseNodeIDs(a.takeValue("nodes", ""))}
	},
	"replace-recovery-key": func(_ *story, a *args) Command { return &ReplaceRecoveryKey{Recovery: parseRecoveryKey(a)} },
	"report-locked": func(_ *story, a *args) Command {
		return &ReportLocked{Node: cairn.NodeID(a.positionalArg(0)), Recovery: a.takeValue("key", "")}
	},
}

func parseRecoveryKey(a *args) cairn.RecoveryKey {
	return cairn.RecoveryKey{Public: a.takeValue("key", ""), Sealed: "sealed"}
}
