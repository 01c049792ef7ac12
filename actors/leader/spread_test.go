package leader

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The group has more members than promotions may run, so its last ones are decided in later rounds.
func TestDrainKeepsGroupTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, 3)
		group := &fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}}
		var first []string
		for i := range maxPromotions + 1 {
			name := fmt.Sprint("s", i)
			f.addShare(name, "manual", 1, 2, 3)
			group.Members, first = append(group.Members, cairn.ShareID(name)), append(first, "promote "+name+"-2")
		}
		f.mustApply(group)
		defer f.startTerm(f.newLeader())()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantProposedCommands(first[:maxPromotions]...)
		f.completePromotion("s0", 1, 2)
		f.wantProposedCommands(first[maxPromotions])
	})
}
