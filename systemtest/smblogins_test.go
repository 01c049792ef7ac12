package systemtest

import (
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSMBLoginsStayInTheirProject: a password opens the shares of one project, whatever the projects
// are called, after a transfer, and until it is replaced.
func TestSMBLoginsStayInTheirProject(t *testing.T) {
	t.Parallel()
	s, ctx := startSMB(t), t.Context()
	kept, given, twin := s.make("kept", "shop"), s.make("given", "shop"), s.make("mine", "Shop")
	login := s.allow("kept", "shop", "ann", "rw")
	s.allow("given", "shop", "ann", "rw")
	ann, capital := s.as(login), s.as(s.allow("mine", "Shop", "ann", "rw"))
	s.check(ann.Write(ctx, kept, "file", nil))
	s.check(ann.Write(ctx, given, "file", nil))
	s.check(capital.Write(ctx, twin, "file", nil))
	s.refused("ann of Shop in shop", capital.Write(ctx, kept, "file", nil))
	s.refused("ann of shop in Shop", ann.Write(ctx, twin, "file", nil))

	var offer cairnv1.OfferShareResponse
	var accepted cairnv1.AcceptShareResponse
	s.must(&offer, "share", "transfer", "given", "--project", "shop")
	s.must(&accepted, "share", "accept", offer.GetKey(), "--project", "other")
	if len(accepted.GetPasswords()) != 1 || accepted.GetPasswords()[0].GetWho() != "other+ann" {
		t.Fatalf("passwords after the transfer: %v", accepted.GetPasswords())
	}
	theirs := s.as(accepted.GetPasswords()[0])
	s.check(theirs.Write(ctx, given, "file", nil))
	s.refused("the previous owner's user", ann.Write(ctx, given, "file", nil))
	s.refused("the new owner's user in the previous project", theirs.Write(ctx, kept, "file", nil))

	s.check(ann.Write(ctx, kept, "file", nil))
	var reset cairnv1.ResetPasswordResponse
	s.must(&reset, "access", "reset-password", "kept", "ann", "--project", "shop")
	s.refused("a session with the old password", ann.Write(ctx, kept, "file", nil))
	s.check(s.as(reset.GetPassword()).Write(ctx, kept, "file", nil))
	s.check(theirs.Write(ctx, given, "file", nil))
}
