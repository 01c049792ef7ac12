package server

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
)

func TestPoolChoiceTextGivesCountAndScores(t *testing.T) {
	terms := []placement.Term{{Name: "free capacity", Value: 0.934, Weight: 1}, {Name: "few leaders", Value: 1, Weight: 0.5}}
	verdicts := []placement.Verdict{{Pool: "n1/a", Reason: "full"}, {Pool: "n2/a", Accepted: true, Terms: terms}}
	if got := describePoolChoice("n2/a", verdicts); got != "the only pool that fits" {
		t.Error(got)
	}
	verdicts = append(verdicts, placement.Verdict{Pool: "n3/a", Accepted: true})
	if got := describePoolChoice(cairn.PoolID("n2/a"), verdicts); got != "the best of 2 pools that fit: free capacity 93%, few leaders 100%" {
		t.Error(got)
	}
}
