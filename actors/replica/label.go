package replica

import (
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Label describes a replica as of its creation. The pool stores it with the object, in the form
// "PROJECT/NAME:SHARE[:key=KEY][:files][:async]".
type Label struct {
	Name    string        // project and name of the share, which may have been reused
	Share   cairn.ShareID // empty if the object predates fsm.HealingVersion
	IsAsync bool          // see cairn.Replica
	// IsOnVolume marks a volume with a share's file system, whose blocks no tenant has written.
	IsOnVolume bool
	Key        cairn.VolumeKeyID // empty unless the replica was created encrypted
}

const (
	keyLabelPrefix   = ":key="
	filesLabelSuffix = ":files"
	asyncLabelSuffix = ":async"
)

// ParseLabel parses drivers.Object.Label.
func ParseLabel(text string) Label {
	text, isAsync := strings.CutSuffix(text, asyncLabelSuffix)
	text, isOnVolume := strings.CutSuffix(text, filesLabelSuffix)
	text, key, _ := strings.Cut(text, keyLabelPrefix)
	name, share, _ := strings.Cut(text, ":")
	return Label{Name: name, Share: cairn.ShareID(share), IsAsync: isAsync, IsOnVolume: isOnVolume, Key: cairn.VolumeKeyID(key)}
}

func (s *subject) formatLabel() string {
	share := s.want.Share
	text := string(share.Project) + "/" + share.Name
	if s.view.CommandVersion() < fsm.HealingVersion {
		return text // An older release would take the rest for a part of the name.
	}
	text += ":" + string(share.ID)
	if key := s.view.KeyOf(s.want.Replica); key != "" {
		text += keyLabelPrefix + string(key)
	}
	if share.IsOnVolume || s.want.Replica.Want.IsConversionTarget {
		text += filesLabelSuffix
	}
	if s.want.Replica.IsAsync {
		text += asyncLabelSuffix
	}
	return text
}
