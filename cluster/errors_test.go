package cluster

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRemoteErrorRetainsCause(t *testing.T) {
	sent := cairn.CauseNodeNotEmpty.Wrap(cairn.ErrInUse, "n2")
	got := errorFromPB(errorToPB(sent))
	cause, args := cairn.CauseOf(got)
	if !errors.Is(got, cairn.ErrInUse) || got.Error() != sent.Error() || cause != cairn.CauseNodeNotEmpty || args["node"] != "n2" {
		t.Errorf("got %v with cause %q and %v", got, cause, args)
	}
}
