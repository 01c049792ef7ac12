package systemtest

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/internal/testkit/sitefault"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// TestTwoServersFaults lets each part of a site fail and return, and each pair of machines and links in
// both orders. It runs one case, or all if CAIRN_LASTING is set. Package virtual has more variants.
func TestTwoServersFaults(t *testing.T) {
	t.Parallel()
	cases := slices.DeleteFunc(sitefault.Cases(sitefault.FirstReturns), func(c sitefault.Case) bool {
		return len(c.Steps) > 2 && (strings.Contains(c.Name, "port") || slices.Contains(c.Steps, sitefault.Switch))
	})
	for _, c := range testshard.Select(t, cases) {
		if os.Getenv("CAIRN_LASTING") == "" && c.Name != "lan/n2+n1/first-returns" {
			continue
		}
		// The name selects the test in the namespaces, as a regular expression.
		t.Run(strings.NewReplacer("/", "_", "+", "_and_").Replace(c.Name), func(t *testing.T) {
			t.Parallel()
			withBusySite(t, c.HasCable, func(s *busySite) {
				s.assignRoles("n1", "n1")
				for _, part := range c.Steps {
					s.toggle(part)
					s.awaitGoals()
				}
			})
		})
	}
}

// TestTwoServersPauses prints how long clients pause. It asserts no time, because the machine may be
// busy; package virtual asserts the goals.
func TestTwoServersPauses(t *testing.T) {
	t.Parallel()
	type event struct {
		part            sitefault.Part
		leader, primary string
	}
	// Each event mostly starts with the roles that the previous one has left.
	for name, events := range map[string][]event{
		"lan":   {{"n1", "n1", "n1"}, {"n2", "n1", "n2"}, {"n2", "n1", "n1"}, {"n2", "n2", "n1"}, {sitefault.Witness, "n1", "n1"}},
		"link":  {{sitefault.ServersLink, "n1", "n1"}, {sitefault.ServersLink, "n2", "n1"}},
		"cable": {{"n1", "n1", "n1"}, {sitefault.Cable, "n2", "n2"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withBusySite(t, name == "cable", func(s *busySite) {
				for i, e := range events {
					s.assignRoles(e.leader, e.primary)
					s.measurePauses(e.part, e.leader, e.primary)
					if i < len(events)-1 {
						s.toggle(e.part)
						s.awaitGoals()
					}
				}
			})
		})
	}
}

func (s *busySite) measurePauses(part sitefault.Part, leader, primary string) {
	pauses, err := s.busy.Measure(s.ctx, func() {
		s.toggle(part)
		s.awaitGoals()
	})
	s.mustSucceed(err)
	for i, client := range s.busy.Clients {
		goal, _ := s.parts.FindGoal(part, primary, client.Name == "qemu-io")
		event := fmt.Sprintf("%s (leader %s, primary %s, cable %t)", goal.Event, leader, primary, s.parts.HasCable)
		s.t.Logf("pause: %s: %s: %s; goal %s", event, client.Name, pauses[i], goal.Limit)
	}
}
