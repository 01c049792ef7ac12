package tool_test

import (
	"context"
	"errors"
	"regexp"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func TestDiagnoseMapsStderrToSentinel(t *testing.T) {
	messages := tool.Messages{
		{regexp.MustCompile(`^the moon is full`), cairn.ErrNoSpace},
		{regexp.MustCompile(`is full`), cairn.ErrInUse},
	}
	tests := []struct {
		name, script string
		want, not    error
	}{
		{"first match wins", "echo the moon is full >&2; exit 1", cairn.ErrNoSpace, cairn.ErrInUse},
		{"second pattern", "echo the cup is full >&2; exit 1", cairn.ErrInUse, cairn.ErrNoSpace},
		{"not on stderr", "echo the moon is full; exit 1", nil, cairn.ErrNoSpace},
		{"killed by a signal", "echo the moon is full >&2; kill -KILL $$", nil, cairn.ErrNoSpace},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := tool.NewMachine().Run(t.Context(), shellCmd(tt.script))
			err = messages.Diagnose(err)
			var exit *tool.ExitError
			if !errors.As(err, &exit) || tt.want != nil && !errors.Is(err, tt.want) || errors.Is(err, tt.not) {
				t.Errorf("Diagnose: %v; want %v", err, tt.want)
			}
		})
	}
	if err := messages.Diagnose(context.Canceled); !errors.Is(err, context.Canceled) {
		t.Errorf("Diagnose of an error that is not an ExitError: %v", err)
	}
}
