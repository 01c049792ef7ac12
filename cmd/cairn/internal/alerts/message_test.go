package alerts

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestMailHasEachCauseOnce(t *testing.T) {
	conditions := []cairn.Condition{newCondition(cairn.KindNode, "n2", cairn.HealthUnavailable, cairn.ReasonNodeDown)}
	for i := range 300 {
		name := fmt.Sprintf("s%03d", i)
		conditions = append(conditions, shareCondition(name, cairn.HealthAtRisk, cairn.ReasonStandbyDown), shareCondition(name, cairn.HealthAtRisk, cairn.ReasonSingleCopy))
	}
	started, worst := groupConditions(conditions, nil)
	text := newTestService().describeUpdate(update{started: started, next: started}, Health{cairn.HealthAtRisk, conditions}, worst).text()
	for part, want := range map[string]int{
		"node_down": 1, "standby_down": 1, "single_copy": 1, "next step": 3, "and 299 more of this kind, including share/s001, share/s002": 2,
	} {
		if got := strings.Count(text, part); got != want {
			t.Errorf("the mail has %q %d times, want %d:\n%s", part, got, want, text)
		}
	}
}

func TestReturnedMirrorIsNoLongerReportedAsDown(t *testing.T) {
	unserved := shareCondition("a", cairn.HealthUnavailable, cairn.ReasonNodeDown)
	reported, _ := groupConditions([]cairn.Condition{shareCondition("a", cairn.HealthAtRisk, cairn.ReasonStandbyDown)}, nil)
	current, _ := groupConditions([]cairn.Condition{unserved, shareCondition("a", cairn.HealthAtRisk, cairn.ReasonStandbyStale)}, reported)
	if p := current[key{"a", classRedundancy}]; p.Count > 0 {
		t.Errorf("the problem %+v continues", p)
	}
}
