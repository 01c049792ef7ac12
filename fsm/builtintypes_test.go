package fsm

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestBuiltInTypeYieldsItsName(t *testing.T) {
	const (
		use    = "create-share one type=local format=block protocol=nbd replicas=n1/fast;"
		own    = "create-type local format=block snapshots;"
		useOwn = "create-share two type=local format=block protocol=nbd replicas=n1/fast"
	)
	for _, test := range []struct {
		name, script string
		want         string // the type of the volume "one"
		isBuiltIn    bool
		err          error
	}{
		{"no own type", use, "local", true, nil},
		{"own type first", own + use, "local", false, nil},
		{"own type later", use + own + useOwn, "local-builtin", true, nil},
		{"own type twice", use + own + own, "local-builtin", true, nil},
		{"own type for files", use + "create-type local", "local-builtin", true, nil},
		{"the new name is taken", use + "create-type local-builtin;" + own, "local-builtin-2", true, nil},
		{"an own type never yields", own + use + "create-type local", "local", false, cairn.ErrExists},
		{"nor does a released one", "create-share one type=replicated-volume format=block protocol=nbd replicas=n1/fast; create-type replicated-volume", "replicated-volume", false, cairn.ErrExists},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script)
			if !errors.Is(err, test.err) {
				t.Fatalf("got %v, want %v", err, test.err)
			}
			one := v.Share("s-one")
			if hasChecksums := v.Type(one.Type).Replication == cairn.ReplicationSync && v.MirrorSet(one.ID) != nil; one.Type != test.want || hasChecksums != test.isBuiltIn {
				t.Errorf("the volume has type %s, and checksums: %t", one.Type, hasChecksums)
			}
			if two := v.Share("s-two"); two != nil && v.MirrorSet(two.ID) != nil {
				t.Error("a later volume has not got the operator's type")
			}
		})
	}
}
