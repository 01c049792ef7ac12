package server

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type projectRoles = map[cairn.ProjectID]cairn.UserRole

func newExternalPrincipal(user string, cluster cairn.UserRole, projects projectRoles) Principal {
	return Principal{User: user, FrontEnd: "test", External: &Roles{Cluster: cluster, Projects: projects}}
}

// TestExternalUserHasOnlyItsRoles checks the calls of an external user on the leader and through a
// follower.
func TestExternalUserHasOnlyItsRoles(t *testing.T) {
	c := newTestCluster(t, 2)
	member := newExternalPrincipal("oidc:admin", "", projectRoles{"p": cairn.UserMember, "q": cairn.UserReader})
	create := func(project string) proto.Message {
		return &pb.CreateShareRequest{Name: "docs", Size: gib, Project: project, Mutation: &pb.Mutation{DryRun: true}}
	}
	const createShare = pb.ShareService_CreateShare_FullMethodName
	for name, test := range map[string]struct {
		who     Principal
		method  string
		request proto.Message
		want    error
	}{
		"as a member":            {member, createShare, create("p"), nil},
		"in its default project": {member, createShare, create(""), nil},
		"as a reader":            {member, createShare, create("q"), cairn.ErrDenied},
		"without a role":         {member, createShare, create("r"), cairn.ErrDenied},
		"its own roles":          {member, pb.RoleService_ListRoles_FullMethodName, &pb.ListRolesRequest{}, nil},
		"the namesake's tokens":  {member, pb.TokenService_ListTokens_FullMethodName, &pb.ListTokensRequest{User: "admin"}, cairn.ErrDenied},
		"a token of its own":     {member, pb.TokenService_CreateToken_FullMethodName, &pb.CreateTokenRequest{Token: &pb.ApiToken{Name: "t"}}, cairn.ErrInvalid},
		"a login link":           {member, pb.UserService_CreateLogin_FullMethodName, &pb.CreateLoginRequest{}, cairn.ErrDenied},
		"as an administrator":    {newExternalPrincipal("oidc:olga", cairn.UserAdmin, nil), createShare, create("r"), nil},
		"a stored user's name":   {newExternalPrincipal("admin", cairn.UserAdmin, nil), createShare, create("p"), cairn.ErrUnauthenticated},
		"admin in a project":     {newExternalPrincipal("oidc:eve", "", projectRoles{"p": cairn.UserAdmin}), createShare, create("p"), cairn.ErrInvalid},
	} {
		for _, node := range []string{"n1", "n2"} {
			if _, err := c.nodeByName(node).server.Invoke(t.Context(), test.who, test.method, test.request); !errors.Is(err, test.want) {
				t.Errorf("%s, on %s: got %v, want %v", name, node, err, test.want)
			}
		}
	}
}

func TestExternalMemberHasRecordLimitInEachProject(t *testing.T) {
	c := newTestCluster(t, 1)
	server := c.nodeByName("n1").server
	quotas := pb.NewQuotaServiceClient(server.Conn(newTestPrincipal("admin", "", "")))
	shares := pb.NewShareServiceClient(server.Conn(newExternalPrincipal("oidc:ann", "", projectRoles{"p": cairn.UserMember, "q": cairn.UserMember})))
	for _, project := range []string{"p", "q"} {
		if _, err := quotas.SetQuota(t.Context(), &pb.SetQuotaRequest{Project: project, Records: new(int64(1))}); err != nil {
			t.Fatal(err)
		}
		if _, err := shares.CreateShare(t.Context(), &pb.CreateShareRequest{Project: project, Name: "first", Size: gib}); err != nil {
			t.Fatal(err)
		}
		if _, err := shares.CreateShare(t.Context(), &pb.CreateShareRequest{Project: project, Name: "second", Size: gib}); !errors.Is(err, cairn.ErrQuota) {
			t.Errorf("project %s: got %v, want ErrQuota", project, err)
		}
	}
}
