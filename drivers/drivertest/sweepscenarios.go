package drivertest

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// scenario consists of the actions that set up the storage and the action to interrupt.
type scenario struct {
	name   string
	setup  []Action
	action Action
	result cairn.ReplicaID // replica that must exist afterwards with actionEpoch; "" for none
}

var scenarios = []scenario{
	{"create", nil, createReplicaAction("r1", actionEpoch, gib), "r1"},
	{"delete", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one")}, deleteReplicaAction("r1", actionEpoch), ""},
	{"grow", []Action{createReplicaAction("r1", 1, gib)}, resizeAction("r1", actionEpoch, 2*gib), "r1"},
	{"shrink", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one")}, resizeAction("r1", actionEpoch, gib/2), "r1"},
	{"snapshot create", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one")}, snapshotAction("r1", actionEpoch, "s1"), "r1"},
	{"snapshot create beside another", withSnapshot, snapshotAction("r1", actionEpoch, "s2"), "r1"},
	{"snapshot delete", withSnapshot, deleteSnapshotAction("r1", actionEpoch, "s1"), "r1"},
	{"revert", withSnapshot, revertAction("r1", actionEpoch, "s1"), "r1"},
	{
		"revert again after writes",
		append(slices.Clone(withSnapshot), revertAction("r1", 1, "s1"), writeTestDataAction("r1", "three")),
		revertAction("r1", actionEpoch, "s1"),
		"r1",
	},
	{"revert past a newer snapshot", withTwoSnapshots, revertAction("r1", actionEpoch, "s1"), "r1"},
	{"revert to a newer snapshot", append(slices.Clone(withTwoSnapshots), revertAction("r1", 1, "s1")), revertAction("r1", actionEpoch, "s2"), "r1"},
	{"snapshot delete of the revert target", append(slices.Clone(withTwoSnapshots), revertAction("r1", 1, "s1")), deleteSnapshotAction("r1", actionEpoch, "s1"), "r1"},
	{"snapshot delete of a newer one after a revert", append(slices.Clone(withTwoSnapshots), revertAction("r1", 1, "s1")), deleteSnapshotAction("r1", actionEpoch, "s2"), "r1"},
	{"clone", withSnapshot, cloneAction("r2", actionEpoch, "r1", "s1"), "r2"},
	{"adopt", []Action{createUnmanagedAction("theirs", "one")}, adoptReplicaAction("r1", actionEpoch, "theirs"), "r1"},
	{"release", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one")}, releaseReplicaAction("r1", actionEpoch, "theirs"), ""},
	{"snapshot adopt", withUnmanagedSnapshot, adoptSnapshotAction("r1", actionEpoch, "s1", "theirs"), "r1"},
	{"snapshot release", append(slices.Clone(withUnmanagedSnapshot), adoptSnapshotAction("r1", 1, "s1", "theirs")), releaseSnapshotAction("r1", actionEpoch, "s1", "ours"), "r1"},
	{"snapshot release of one that was not adopted", withSnapshot, releaseSnapshotAction("r1", actionEpoch, "s1", "ours"), "r1"},
	{"seal", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one")}, makeReadOnlyAction("r1", actionEpoch), "r1"},
	{"unseal", []Action{createReplicaAction("r1", 1, gib), makeReadOnlyAction("r1", 1)}, makeWritableAction("r1", actionEpoch), "r1"},
	{
		"group snapshot",
		[]Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), createReplicaAction("r2", 1, gib), writeTestDataAction("r2", "two")},
		groupSnapshotAction(drivers.SnapshotRequest{Replica: "r1", Epoch: actionEpoch, Snapshot: "s1"}, drivers.SnapshotRequest{Replica: "r2", Epoch: actionEpoch, Snapshot: "s2"}),
		"r1",
	},
	{"receive", withSnapshot, transferSnapshotAction("r1", "r2", actionEpoch, "s1", ""), "r2"},
	{"receive incremental", withTransferred, transferSnapshotAction("r1", "r2", actionEpoch, "s2", "s1"), "r2"},
	{"resume full receive", append(slices.Clone(withSnapshot), interruptedTransferAction("r1", "r2", 1, "s1", "")), transferSnapshotAction("r1", "r2", actionEpoch, "s1", ""), "r2"},
	{"resume incremental receive", append(slices.Clone(withTransferred), interruptedTransferAction("r1", "r2", 1, "s2", "s1")), transferSnapshotAction("r1", "r2", actionEpoch, "s2", "s1"), "r2"},
	{"receive files", withSnapshot, archiveTransferAction("r1", "r2", actionEpoch, "s1", ""), "r2"},
	{"receive files incremental", withTransferred, archiveTransferAction("r1", "r2", actionEpoch, "s2", "s1"), "r2"},
	{"abandon", append(slices.Clone(withSnapshot), interruptedTransferAction("r1", "r2", 1, "s1", "")), abandonReceiveAction("r2", actionEpoch), ""},
	{"abandon incremental", append(slices.Clone(withTransferred), interruptedTransferAction("r1", "r2", 1, "s2", "s1")), abandonReceiveAction("r2", actionEpoch), "r2"},
}

// volumeScenarios apply only to volumes, whose size is visible to clients.
var volumeScenarios = []scenario{
	{"grow with data", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one")}, resizeAction("r1", actionEpoch, 2*gib), "r1"},
	{"grow with a snapshot", withSnapshot, resizeAction("r1", actionEpoch, 2*gib), "r1"},
	{"grow while it is sealed", []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), makeReadOnlyAction("r1", 1)}, resizeAction("r1", actionEpoch, 2*gib), "r1"},
	{"revert to a smaller snapshot", withGrown, revertAction("r1", actionEpoch, "s1"), "r1"},
	{"clone into a larger one", withSnapshot, cloneWithSizeAction("r2", actionEpoch, 2*gib, "r1", "s1"), "r2"},
	{"receive incremental of a grown volume", append(slices.Clone(withTransferred), resizeAction("r1", 1, 2*gib), snapshotAction("r1", 1, "s3")), transferSnapshotAction("r1", "r2", actionEpoch, "s3", "s1"), "r2"},
}

// crashScenariosFor returns the scenarios that apply to the replica format of d.
func crashScenariosFor(d Data) []scenario {
	if replicaFormat(d) == cairn.FormatBlock {
		return slices.Concat(scenarios, volumeScenarios)
	}
	return scenarios
}

// withGrown sets up a replica that has grown since its snapshot was taken.
var withGrown = append(slices.Clone(withSnapshot), resizeAction("r1", 1, 2*gib), writeTestDataAction("r1", "three"))

// withSnapshot sets up a replica that was modified after its snapshot.
var withSnapshot = []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), snapshotAction("r1", 1, "s1"), writeTestDataAction("r1", "two")}

// withTwoSnapshots sets up a replica that was modified after each of two snapshots.
var withTwoSnapshots = append(slices.Clone(withSnapshot), snapshotAction("r1", 1, "s2"), writeTestDataAction("r1", "three"))

// withUnmanagedSnapshot sets up a replica that was modified after a snapshot taken outside of
// Cairn.
var withUnmanagedSnapshot = []Action{createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), createUnmanagedSnapshotAction("r1", "theirs"), writeTestDataAction("r1", "two")}

// withTransferred sets up a replica r1 with two snapshots, and a replica r2 that has received only
// the first.
var withTransferred = append(slices.Clone(withSnapshot), transferSnapshotAction("r1", "r2", 1, "s1", ""), snapshotAction("r1", 1, "s2"))

// bystanders sets up objects that exist in every scenario and must never change: an unmanaged
// object, and a replica whose name has the tested replica's name as a prefix.
var bystanders = []Action{createUnmanagedAction("bystander", "not ours"), createReplicaAction("r10", 1, gib), writeTestDataAction("r10", "ten")}

// actionEpoch is the epoch of every interrupted action. It is higher than all epochs of the setup.
const actionEpoch = 2
