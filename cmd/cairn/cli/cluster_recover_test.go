package cli

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/fsm"
)

func TestRecoverWarnsOfNodesThatJoinedLater(t *testing.T) {
	if text := strings.Join(describeDataLostWithNodes(fsm.New().View(), nil), "; "); !strings.Contains(text, "a node that joined later") {
		t.Errorf("the description lacks the warning: %q", text)
	}
}
