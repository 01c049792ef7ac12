package sandbox

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestProtocolChangesOnlyWithoutSandboxes(t *testing.T) {
	h, err := NewHost(Config{StateDir: t.TempDir(), NFS: &NFS{}})
	if err != nil {
		t.Fatal(err)
	}
	if err := h.SetProtocol(cairn.ProtocolSMB, Config{SMB: &SMB{}}); err != nil || h.nfs == nil || h.smb == nil {
		t.Fatalf("without sandboxes: %v, with %v and %v", err, h.nfs, h.smb)
	}
	h.running["a"] = &Sandbox{}
	if err := h.SetProtocol(cairn.ProtocolSMB, Config{SMB: &SMB{}}); err != nil {
		t.Errorf("the same values: %v", err)
	}
	if err := h.SetProtocol(cairn.ProtocolSMB, Config{SMB: &SMB{Encrypt: true}}); !errors.Is(err, cairn.ErrInUse) || h.smb.Encrypt {
		t.Errorf("other values: %v, with %v", err, h.smb)
	}
}
