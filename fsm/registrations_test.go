package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// buildSetRegistrations registers the hosts after the replica. The first one holds the reservation.
func buildSetRegistrations(s *story, a *args) Command {
	r := s.m.View().Replica(cairn.ReplicaID(a.positionalArg(0)))
	c := &SetRegistrations{
		Node: r.Node, Replica: r.ID, Epoch: r.Epoch - uint64(a.takeInt("epochs-behind")),
		Version: s.m.View().MirrorSet(r.Share).RegistrationsVersion - uint64(a.takeInt("behind")),
	}
	for i, host := range a.pos[1:] {
		c.Registrations = append(c.Registrations, cairn.Registration{Initiator: host, Key: uint64(i + 1)})
		c.Registrations[0].HeldType = 5
	}
	return c
}

func TestRegistrationsLastAsLongAsTheirHosts(t *testing.T) {
	const (
		reserve = "allow s-db host web1 rw id=old; register r-db web1;"
		loss    = "mirrors r-db loss; mirrors r-db members=r-db-2,r-db-3; report r-db present;"
	)
	for name, c := range map[string]struct {
		script string
		want   int
		err    error
	}{
		"new primary":             {script: "claim r-db", want: 1},
		"failover":                {script: "failover s-db:r-db-2:forced", want: 1},
		"hosts detached by loss":  {script: loss, want: 1},
		"reader comes and goes":   {script: loss + "allow s-db host web2 ro id=new; deny new", want: 1},
		"cleared by a host":       {script: "register r-db"},
		"last host detached":      {script: "deny old"},
		"stored after detachment": {script: "deny old; register r-db web1"},
		"transferred":             {script: loss + "offer s-db until=1000; accept s-db api"},
		"old primary":             {script: "failover s-db:r-db-2:forced; register r-db", want: 1, err: cairn.ErrStale},
		"too many":                {script: "register r-db" + strings.Repeat(" web1", cairn.MaxRegistrations+1), want: 1, err: cairn.ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			v, err := runMirroredScript(t, reserve+c.script)
			if got := v.MirrorSet("s-db").Registrations; len(got) != c.want || !errors.Is(err, c.err) {
				t.Errorf("got %v, %v; want %d registrations, %v", got, err, c.want, c.err)
			}
		})
	}
}
