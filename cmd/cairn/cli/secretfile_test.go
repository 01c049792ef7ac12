package cli

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestSecretFileRejectsDirectoryEarly(t *testing.T) {
	if _, err := openSecretFile(t.TempDir(), true); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("got %v, want %v", err, cairn.ErrInvalid)
	}
}
