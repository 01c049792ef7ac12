package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

const testWrappingKey = "1-test"

// takeNewKey returns the key that the argument "key" names, or nil.
func takeNewKey(a *args) *cairn.VolumeKey {
	id := a.takeValue("key", "")
	if id == "" {
		return nil
	}
	return &cairn.VolumeKey{ID: cairn.VolumeKeyID(id), WrappedBy: testWrappingKey, Wrapped: []byte(id)}
}

// The scripts have the encrypted volume e with a snapshot, and the plain volume db with one.
const (
	encryptedSpecs = " replication=sync snapshots clone revert spec.min_copies=1 spec.encrypted=true;"
	inPool         = " format=block protocol=nbd pool=n1/fast"
	withEncrypted  = "first-wrapping-key; create-type secret format=block" + encryptedSpecs +
		"create-share e type=secret key=k" + inPool + "; mirrors r-e; report r-e present; create-snapshot s-e s; report r-e present p-s:present;"
	withClone   = withEncrypted + "create-share c type=secret source=p-s" + inPool + "; mirrors r-c rescanned; report r-c present;"
	deleteE     = "delete-share s-e snapshots; report r-e absent p-s:absent;"
	withFiles   = withEncrypted + "create-type secret-share" + encryptedSpecs + "pools n3 fast:100GiB san:100GiB:proto~iscsi files:40TiB:proto~nfs:with~volume_nfs;"
	converting  = withFiles + "create-share h protocol=nfs pool=n3/files; report r-h present; retype s-h secret-share convert to=n3/files desired=1 key=kh;"
	advanceOnN3 = "advance-conversion r-next node=n3 attempt=1"
)

func TestEncryptionIsNeverAssumedOrDropped(t *testing.T) {
	const (
		orphan   = withEncrypted + "create-share o adopt=r-o found=3" + inPool
		required = withEncrypted + "set-limits web unencrypted=0;"
	)
	for _, test := range []struct{ name, script, rejection string }{
		{"type without mirrors", "create-type t format=block spec.encrypted=true", "needs replication_type=sync"},
		{"type with standbys", "create-type t replication=dr spec.encrypted=true", "needs replication_type=sync"},
		{"type before the upgrade", "node n1 version=10; create-type t format=block" + encryptedSpecs, "every node is upgraded"},
		{"no key", withEncrypted + "create-share n type=secret" + inPool, "try again"},
		{"the key of another volume", withEncrypted + "create-share n type=secret key=k" + inPool, "volume key k"},
		{"partial sector", withEncrypted + "create-share n type=secret key=k2 size=1000" + inPool, "multiple of 512"},
		{"extension by a partial sector", withEncrypted + "extend s-e 20000000001", "multiple of 512"},
		{"plain clone", withEncrypted + "create-share n type=local source=p-s" + inPool, "is encrypted, and type local is not"},
		{"plain copy", withEncrypted + "create-share n type=local source=p-new copy-of=s-e" + inPool, "is encrypted, and type local is not"},
		{"encrypted clone of plain data", withEncrypted + "create-share n type=secret source=p-one key=k2" + inPool, "is not encrypted, and type secret is"},
		{"retype", withEncrypted + "retype s-e local", "is encrypted, and type local is not"},
		{"type loses the spec", withEncrypted + "update-type secret spec.encrypted=false", "is encrypted, and type secret is not"},
		{"type gains the spec", withEncrypted + "update-type sync spec.encrypted=true", "is not encrypted, and type sync is"},
		{"type is created again", withEncrypted + "delete-share s-e snapshots recycle; report r-e present p-s:present; delete-type secret;" +
			"create-type secret format=block replication=sync spec.min_copies=1; restore s-e", "differs in the extra spec encrypted"},
		{"unmanage", withEncrypted + "unmanage s-e", "unreadable without the cluster's key"},
		{"foreign object", withEncrypted + "create-share n type=secret adopt=disk" + inPool, "manage the object with another type"},
		{"orphan", orphan + " found-key=k type=secret", ""},
		{"orphan as plain", orphan + " found-key=k type=one", "use a type with encrypted=true"},
		{"orphan without its key", orphan + " found-key=gone type=secret", "key gone, which this cluster lacks"},
		{"plain orphan as encrypted", orphan + " type=secret", "is not encrypted, and type secret is"},
		{"required", required + "create-share n type=secret key=k2" + inPool, ""},
		{"required/create", required + "create-share n type=local" + inPool, "requires encryption"},
		{"required/file share", required + "create-share n pool=n1/slow", "requires encryption"},
		{"required/clone", required + "create-share n type=one source=p-a" + inPool, "requires encryption"},
		{"required/undelete", required + "delete-share s-y snapshots recycle; report r-y present p-a:present; restore s-y", "requires encryption"},
		{"required/transfer", withEncrypted + "set-limits api unencrypted=0; offer s-y until=9999; accept s-y api", "requires encryption"},
		{"required/existing data", required + "create-snapshot s-y b; extend s-y 20GiB", ""},
		{"required/before the upgrade", "node n1 version=10; set-limits web unencrypted=0", "is not a resource"},
	} {
		t.Run(test.name, func(t *testing.T) { expectLastCommand(t, test.script, test.rejection) })
	}
}

func TestKeyLivesAsLongAsItsData(t *testing.T) {
	for _, test := range []struct {
		name, script string
		key          cairn.VolumeKeyID
		isStored     bool
	}{
		{"in the recycle bin", withEncrypted + "delete-share s-e snapshots recycle; report r-e present p-s:present", "k", true},
		{"being deleted", withEncrypted + "delete-share s-e snapshots", "k", true},
		{"deleted", withEncrypted + deleteE, "k", false},
		{"with a clone", withClone + deleteE, "k", true},
		{"clone is deleted", withClone + "delete-share s-c; report r-c absent", "k", true},
		{"both are deleted", withClone + deleteE + "delete-share s-c; report r-c absent", "k", false},
		{"orphaned by a restore", withEncrypted + "delete-share s-e snapshots recycle; restore-state n1 taken=10", "k", true},
		{"orphaned with its node", withEncrypted + "token t4 n4 expires=9999; use-token t4; node n4 version=11; pools n4 fast:100GiB:proto~nbd; create-share l type=secret format=block protocol=nbd pool=n4/fast key=kl;" +
			"node-state n4 down; remove-node n4 force", "kl", true},
		{"conversion runs", converting, "kh", true},
		{"conversion is cancelled", converting + "cancel s-h", "kh", false},
		{"conversion may have completed", converting + "restore-state n1 taken=10", "kh", true},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := expectLastCommand(t, test.script, "").VolumeKey(test.key); (got != nil) != test.isStored {
				t.Errorf("the stored key is %v", got)
			}
		})
	}
}

func TestDataHasTheKeyOfItsSource(t *testing.T) {
	const converted = converting + advanceOnN3 + ";" + advanceOnN3 + " prepared; report r-h present;" + advanceOnN3 + " done"
	const growing = withFiles + "create-share g type=secret-share protocol=nfs pool=n3/files size=1GiB key=kg; mirrors r-g node=n3; report r-g present url=n3:g;" +
		"extend s-g 17TiB copy=n3/files"
	for _, test := range []struct {
		name, script string
		replica      cairn.ReplicaID
		want         cairn.VolumeKeyID
	}{
		{"clone", withClone, "r-c", "k"},
		{"copy", withEncrypted + "create-share c type=secret source=p-new copy-of=s-e" + inPool, "r-c", "k"},
		{"orphan", withEncrypted + "create-share o adopt=r-o found=3 found-key=k type=secret snapshots=old" + inPool, "r-o", "k"},
		{"source of a conversion", converting, "r-h", ""},
		{"target of a conversion", converting, "r-next", "kh"},
		{"converted share", converted, "r-next", "kh"},
		{"target of an extension", growing, "r-next", "kg"},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := expectLastCommand(t, test.script, "")
			if got := v.KeyOf(v.Replica(test.replica)); got != test.want {
				t.Errorf("the replica has key %q, want %q", got, test.want)
			}
			for snap := range v.Snapshots("") {
				if want := v.Share(snap.Share).Key; snap.Key != want {
					t.Errorf("%s has key %q, want %q", snap.Ref(), snap.Key, want)
				}
			}
		})
	}
}

func TestQuotaCountsWhatIsNotEncrypted(t *testing.T) {
	v := expectLastCommand(t, withEncrypted+"set-limits web unencrypted=0", "")
	if limits, want := v.ScopedLimits("web"), v.Usage("web").Shares-1; len(limits) != 1 || limits[0].Used != want {
		t.Errorf("limits %+v, want %d shares and volumes", limits, want)
	}
}
