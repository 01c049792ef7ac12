package fsm

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/cairn-storage/cairn"
)

const volumeSharePool = "pools n1 files:1TiB:proto~nfs:with~volume_nfs:with~adopt;"

func TestOnlyItsOwnOrphanBecomesShareOnVolume(t *testing.T) {
	const manage = volumeSharePool + "create-type two replication=sync; create-share found protocol=nfs replicas=n1/files adopt=r-found found=3 "
	for _, test := range []struct{ name, arguments, rejection string }{
		{"own orphan", "on-volume type=local-share", ""},
		{"as files", "on-volume", "manage it with type local-share"},
		{"with mirrors", "on-volume type=two", "manage it with type local-share"},
		{"another orphan", "type=local-share", "manage the object with another type"},
	} {
		t.Run(test.name, func(t *testing.T) { expectLastCommand(t, manage+test.arguments, test.rejection) })
	}
}

func TestShareIsUnavailableOnlyAtTheEndOfConversion(t *testing.T) {
	const copying = volumeSharePool + "create-share home protocol=nfs replicas=n1/files; report r-home present;" +
		"retype s-home local-share convert to=n1/files desired=1; advance-conversion r-next attempt=1"
	v := expectLastCommand(t, copying, "")
	if got := v.ShareConditions(v.Share("s-home")); len(got) != 0 {
		t.Errorf("conditions while it is served: %+v", got)
	}
	v = expectLastCommand(t, copying+"; advance-conversion r-next attempt=1 prepared", "")
	if got := v.ShareConditions(v.Share("s-home")); len(got) != 1 || got[0].Reason != cairn.ReasonConverting || got[0].Health != cairn.HealthUnavailable {
		t.Errorf("conditions: %+v", got)
	}
}

func TestPairShareTypeIsStoredWithWitness(t *testing.T) {
	const second = "pools n2 files:1TiB:with~volume_smb;"
	witness := fmt.Sprintf("token k w expires=9999; use-token k witness; node w witness version=%d; pools w;", CurrentVersion)
	for name, test := range map[string]struct {
		commands string
		isStored bool
	}{
		"no witness":       {second, false},
		"one storage node": {witness, false},
		"witness last":     {second + witness, true},
		"witness first":    {witness + second, true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := expectLastCommand(t, volumeSharePool+test.commands, "").Type(cairn.PairShareType); (got != nil) != test.isStored {
				t.Errorf("the stored type is %v", got)
			}
		})
	}
}

func TestMirroredShareTypeIsStoredForThreeNodes(t *testing.T) {
	const two = volumeSharePool + "pools n2 a:1TiB:with~volume_nfs b:1TiB:with~volume_nfs;"
	for name, test := range map[string]struct{ commands, description string }{
		"two nodes":        {two + "pools n3 files:1TiB:proto~nfs", "none"},
		"three nodes":      {two + "pools n3 files:1TiB:with~volume_smb", cairn.BuiltInType(cairn.MirroredShareType).Description},
		"the name is used": {two + "create-type mirrored-share; pools n3 files:1TiB:with~volume_nfs", ""},
	} {
		t.Run(name, func(t *testing.T) {
			got := cmp.Or(expectLastCommand(t, test.commands, "").Type(cairn.MirroredShareType), &cairn.ShareType{Description: "none"})
			if got.Description != test.description {
				t.Errorf("the stored type is %q, want %q", got.Description, test.description)
			}
		})
	}
}

func TestGrowthOfShareOnVolumeIsLimited(t *testing.T) {
	const create = "pools n1 files:40TiB:proto~nfs:with~volume_nfs; create-share home protocol=nfs type=local-share size=1GiB replicas=n1/files; report r-home present url=n1:home;"
	const snapshot = "create-snapshot s-home b; report r-home present url=n1:home p-b:present; create-share copy protocol=nfs type=local-share replicas=n1/files source=p-b "
	for _, test := range []struct{ name, script, rejection string }{
		{"to the limit", "extend s-home 16TiB", ""},
		{"beyond it", "extend s-home 17TiB", "can have at most 16TiB"},
		{"larger clone", snapshot + "size=17TiB", "can have at most 16TiB"},
	} {
		t.Run(test.name, func(t *testing.T) { expectLastCommand(t, create+test.script, test.rejection) })
	}
	if clone := expectLastCommand(t, create+snapshot+"size=200GiB", "").Share("s-copy"); clone.FormattedSize != cairn.MinFormattedSize {
		t.Errorf("the clone counts as formatted with %d bytes, want those of its origin", clone.FormattedSize)
	}
}

func TestOnlyNewFileSystemsHaveLargeGroups(t *testing.T) {
	const create = "create-share home protocol=nfs type=local-share size=1GiB replicas=n1/files"
	for name, test := range map[string]struct {
		script string
		want   int64
	}{
		"new":                {volumeSharePool + create, cairn.MinFormattedSize},
		"adopted":            {volumeSharePool + create + " adopt=r-home found=3 on-volume", 1 << 30},
		"before the upgrade": {volumeSharePool + "node n1 version=10;" + create, 1 << 30},
	} {
		t.Run(name, func(t *testing.T) {
			if got := expectLastCommand(t, test.script, "").Share("s-home").FormattedSize; got != test.want {
				t.Errorf("formatted for %d bytes, want %d", got, test.want)
			}
		})
	}
}
