package fsm

import (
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
