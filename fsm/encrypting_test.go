package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

// The scripts encrypt the volume db, which has three replicas and the snapshot one.
const (
	withSecret = "pools n2 fast:100GiB:proto~nbd slow:100GiB san:100GiB; pools n3 fast:100GiB:proto~nbd slow:100GiB:proto~nbd san:100GiB;" +
		"first-wrapping-key; create-type secret format=block failover=auto" + encryptedSpecs
	requestEncryption   = "retype s-db secret key=k base=p-base;"
	encryptionRequested = withSecret + requestEncryption
	encryptionRunning   = encryptionRequested + "advance-encryption r-db requested done;"
	allReportBase       = "report r-db present p-base:present; report r-db-2 present p-base:present; report r-db-3 present p-base:present;"
	finishEncryption    = "advance-encryption r-db running done;"
	encryptionComplete  = encryptionRunning + allReportBase + finishEncryption
	addStandby          = "add-replica s-db r-far n3/slow async;"
)

func TestRequestsDuringEncryption(t *testing.T) {
	const busy = "is being encrypted"
	for _, test := range []struct{ name, script, rejection string }{
		{"not synchronous", withSecret + "retype s-y secret key=k base=p-base", "such as local"},
		{"replica out of sync", withSecret + "mirrors r-db members=r-db-2;" + requestEncryption, "is not in sync"},
		{"snapshot in progress", withSecret + "create-snapshot s-db two;" + requestEncryption, "snapshot"},
		{"export in progress", withSecret + "export s-db lease=9;" + requestEncryption, "is running"},
		{"more replicas", withSecret + "retype s-db secret key=k base=p-base desired=4", "would add replicas"},
		{"extension in progress", withSecret + "extend s-db 20GiB;" + requestEncryption, "is running"},
		{"twice", encryptionRequested + "retype s-db secret key=k2 base=p-next", busy},
		{"snapshot", encryptionRunning + "create-snapshot s-db two", busy},
		{"copy", encryptionRunning + "create-share n type=secret source=p-new copy-of=s-db" + inPool, busy},
		{"export", encryptionRunning + "export s-db lease=9", busy},
		{"restore", encryptionRunning + "overwrite-volume s-db", busy},
		{"revert", encryptionRunning + "revert s-db p-base", busy},
		{"retype", encryptionRunning + "retype s-db sync", busy},
		{"base is deleted", encryptionRunning + "delete-snapshot p-base", "needs it while"},
		{"standby", encryptionRunning + addStandby, busy},
		{"extension", encryptionRunning + "extend s-db 20GiB", ""},
		{"attachment", encryptionRunning + "allow s-db host h rw", ""},
		{"older snapshot is deleted", encryptionRunning + "delete-snapshot p-one", ""},
		{"deletion", encryptionRunning + "delete-share s-db snapshots", ""},
		{"end before the replicas have the record", encryptionRunning + finishEncryption, "has not reported"},
		{"revert to plaintext", encryptionComplete + "revert s-db p-one", "snapshot one is not"},
		{"snapshot afterwards", encryptionComplete + "create-snapshot s-db two", ""},
	} {
		t.Run(test.name, func(t *testing.T) { expectLastCommand(t, test.script, test.rejection) })
	}
}

func TestEncryptionRetainsKeyAndBaseWhileDataNeedsThem(t *testing.T) {
	const failover = "node-state n1 down; failover s-db:r-db-2;"
	for _, test := range []struct {
		name, script    string
		stage           cairn.EncryptionStage
		hasKey, hasBase bool
	}{
		{"requested", encryptionRequested, cairn.EncryptionRequested, true, true},
		{"primary fails", encryptionRequested + "advance-encryption r-db requested fault=no_space", "", false, false},
		{"mirror lacks the base", encryptionRequested + "mirrors r-db members=r-db-2; advance-encryption r-db requested done", "", false, false},
		{"failover before the start", encryptionRequested + failover, "", false, false},
		{"failover before any report", encryptionRunning + failover, cairn.EncryptionRunning, true, true},
		{"state from before the start", encryptionRequested + "restore-state n1 taken=10", "", true, false},
		{"state from after the start", encryptionRunning + "restore-state n1 taken=10", cairn.EncryptionRunning, true, true},
		{"recycle bin", encryptionRunning + "delete-share s-db snapshots recycle", cairn.EncryptionRunning, true, true},
		{"complete", encryptionComplete, cairn.EncryptionComplete, true, false},
		{"base is locked", encryptionRunning + allReportBase + "lock p-base seconds=100;" + finishEncryption, cairn.EncryptionComplete, true, true},
		{"older snapshot is locked", "lock p-one seconds=100;" + encryptionComplete, cairn.EncryptionComplete, true, false},
		{"base is in use", encryptionRunning + allReportBase + "allow s-db host h ro snapshot=p-base;" + allReportBase + finishEncryption, cairn.EncryptionComplete, true, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := expectLastCommand(t, test.script, "")
			stage, hasKey, hasBase := v.EncryptionOf("s-db").Stage, v.VolumeKey("k") != nil, isAvailableOrNew(v.Snapshot("p-base"))
			if stage != test.stage || hasKey != test.hasKey || hasBase != test.hasBase {
				t.Errorf("the stage is %q; has the key: %t; has the base: %t", stage, hasKey, hasBase)
			}
			if want := stage == cairn.EncryptionRunning || stage == cairn.EncryptionComplete; v.Share("s-db").IsEncrypted() != want {
				t.Errorf("the volume has the key %q", v.Share("s-db").Key)
			}
		})
	}
}

func isAvailableOrNew(snap *cairn.Snapshot) bool {
	return snap != nil && snap.Status != cairn.StatusDeleting
}

func TestKeyOfOrphanedSnapshot(t *testing.T) {
	const base = "01900000-0002-7000-8000-000000000000"
	for name, test := range map[string]struct {
		snapshot                  FoundSnapshot
		isEncrypting, isUncertain bool
		key                       cairn.VolumeKeyID
	}{
		"older":          {snapshot: FoundSnapshot{ID: "01900000-0001-7000-8000-000000000000", CutAt: 1}},
		"base":           {snapshot: FoundSnapshot{ID: base, CutAt: 2}, isEncrypting: true},
		"newer":          {snapshot: FoundSnapshot{ID: "01900000-0003-7000-8000-000000000000", CutAt: 3}, key: "k"},
		"of a failover":  {snapshot: FoundSnapshot{ID: "01900000-0003-8000-8000-000000000000", CutAt: 3}, key: "k", isUncertain: true},
		"without a time": {snapshot: FoundSnapshot{ID: "0"}, key: "k", isUncertain: true},
	} {
		found := Found{Key: "k", Base: base, IsEncrypting: test.isEncrypting}
		if key, isUncertain := found.keyOfSnapshot(test.snapshot); key != test.key || isUncertain != test.isUncertain {
			t.Errorf("%s: has the key %q; uncertain: %t", name, key, isUncertain)
		}
	}
}
