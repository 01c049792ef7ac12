package systemtest

import (
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSMBLoginsStayInTheirProject checks that a password opens only the shares of its own project,
// even if project names differ only in case or a share is transferred. A reset must invalidate the
// old password.
func TestSMBLoginsStayInTheirProject(t *testing.T) {
	t.Parallel()
	s, ctx := startSMBCluster(t), t.Context()
	kept, given, twin := s.createSMBShare("kept", "shop"), s.createSMBShare("given", "shop"), s.createSMBShare("mine", "Shop")
	login := s.grantUserAccess("kept", "shop", "ann", "rw")
	s.grantUserAccess("given", "shop", "ann", "rw")
	ann, capital := s.clientFor(login), s.clientFor(s.grantUserAccess("mine", "Shop", "ann", "rw"))
	s.mustSucceed(ann.Write(ctx, kept, "file", nil))
	s.mustSucceed(ann.Write(ctx, given, "file", nil))
	s.mustSucceed(capital.Write(ctx, twin, "file", nil))
	s.expectAccessDenied("ann of Shop in shop", capital.Write(ctx, kept, "file", nil))
	s.expectAccessDenied("ann of shop in Shop", ann.Write(ctx, twin, "file", nil))

	var offer cairnv1.OfferShareResponse
	var accepted cairnv1.AcceptShareResponse
	s.mustRun(&offer, "share", "transfer", "given", "--project", "shop")
	s.mustRun(&accepted, "share", "accept", offer.GetKey(), "--project", "other")
	if len(accepted.GetPasswords()) != 1 || accepted.GetPasswords()[0].GetWho() != "other+ann" {
		t.Fatalf("passwords after the transfer: %v", accepted.GetPasswords())
	}
	theirs := s.clientFor(accepted.GetPasswords()[0])
	s.mustSucceed(theirs.Write(ctx, given, "file", nil))
	s.expectAccessDenied("the previous owner's user", ann.Write(ctx, given, "file", nil))
	s.expectAccessDenied("the new owner's user in the previous project", theirs.Write(ctx, kept, "file", nil))

	s.mustSucceed(ann.Write(ctx, kept, "file", nil))
	var reset cairnv1.ResetPasswordResponse
	s.mustRun(&reset, "access", "reset-password", "kept", "ann", "--project", "shop")
	s.expectAccessDenied("a session with the old password", ann.Write(ctx, kept, "file", nil))
	s.mustSucceed(s.clientFor(reset.GetPassword()).Write(ctx, kept, "file", nil))
	s.mustSucceed(theirs.Write(ctx, given, "file", nil))
}
