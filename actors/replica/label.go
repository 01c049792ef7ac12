package replica

import (
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Label describes a replica as of its creation. The pool stores it with the object, in the form
// "PROJECT/NAME:SHARE[:async]".
type Label struct {
	Name    string        // project and name of the share, which may have been reused
	Share   cairn.ShareID // empty if the object predates fsm.HealingVersion
	IsAsync bool          // see cairn.Replica
}

const asyncLabelSuffix = ":async"

// ParseLabel parses drivers.Object.Label.
func ParseLabel(text string) Label {
	text, isAsync := strings.CutSuffix(text, asyncLabelSuffix)
	name, share, _ := strings.Cut(text, ":")
	return Label{Name: name, Share: cairn.ShareID(share), IsAsync: isAsync}
}

func (s *subject) formatLabel() string {
	share := s.want.Share
	text := string(share.Project) + "/" + share.Name
	if s.view.CommandVersion() < fsm.HealingVersion {
		return text // An older release would take the rest for a part of the name.
	}
	text += ":" + string(share.ID)
	if s.want.Replica.IsAsync {
		text += asyncLabelSuffix
	}
	return text
}
