package keystone

import (
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// impliedRoles returns a role and those below it. The ID of a role is its name. OpenStack has no
// role operator, so an operator acts as a member.
func impliedRoles(role cairn.UserRole) (roles []reference) {
	if role == cairn.UserOperator {
		role = cairn.UserMember
	}
	for _, r := range []cairn.UserRole{cairn.UserAdmin, cairn.UserMember, cairn.UserReader} {
		if r == role || roles != nil {
			roles = append(roles, reference{ID: string(r), Name: string(r)})
		}
	}
	return roles
}

func isAdmin(user *pb.Account) bool {
	return slices.ContainsFunc(user.GetRoles(), func(g *pb.Grant) bool { return g.GetRole() == string(cairn.UserAdmin) })
}

// roleRoutes treats the domain and the system as the same target: the cluster.
func roleRoutes() []rest.Route {
	routes := append(fixedRoutes("role", allRoles, "name", "domain_id"),
		rest.Route{Pattern: "GET /role_assignments", Admin: true, Handle: listAssignments},
		rest.Route{Pattern: "GET /auth/system", Handle: listOwnSystems})
	for _, target := range []string{"/projects/{project}", "/domains/{domain}", "/system"} {
		path := target + "/users/{user}/roles"
		routes = append(routes,
			rest.Route{Pattern: "GET " + path, Admin: true, Handle: listAssignedRoles},
			rest.Route{Pattern: "GET " + path + "/{role}", Admin: true, Handle: checkRole},
			rest.Route{Pattern: "PUT " + path + "/{role}", Admin: true, Handle: assignRole},
			rest.Route{Pattern: "DELETE " + path + "/{role}", Admin: true, Handle: unassignRole})
	}
	return routes
}

func roleViewOf(r *rest.Request, role string) rest.Object {
	return rest.Object{"id": role, "name": role, "domain_id": nil, "description": nil, "options": rest.Object{"immutable": true}, "links": linksTo(r, "roles", role)}
}

func allRoles(r *rest.Request) (views []rest.Object) {
	for _, role := range impliedRoles(cairn.UserAdmin) {
		views = append(views, roleViewOf(r, role.ID))
	}
	return views
}

func grantInPath(r *rest.Request) (*pb.Grant, error) {
	grant := &pb.Grant{User: r.Param("user"), Project: r.Param("project"), Role: r.Param("role")}
	if roles := impliedRoles(cairn.UserRole(grant.GetRole())); len(roles) == 0 || roles[0].ID != grant.GetRole() {
		return nil, rest.NotFound("role %.60q: not found", grant.GetRole())
	}
	// Reject lower roles in the domain. In Keystone they give no access to its projects.
	if r.Param("domain") != "" && grant.GetRole() != string(cairn.UserAdmin) {
		return nil, rest.Forbidden("role %s: cannot be assigned in a domain; assign it in a project", grant.GetRole())
	}
	return grant, checkIDs(r)
}

func assignRole(r *rest.Request) (rest.Response, error) {
	grant, err := grantInPath(r)
	if err == nil {
		_, err = r.Accounts.AssignRole(r.Context(), &pb.AssignRoleRequest{Grant: grant})
	}
	return rest.Empty(http.StatusNoContent, rest.Remap(err, http.StatusRequestEntityTooLarge, http.StatusForbidden))
}

func unassignRole(r *rest.Request) (rest.Response, error) {
	grant, err := grantInPath(r)
	if err == nil {
		_, err = r.Accounts.UnassignRole(r.Context(), &pb.UnassignRoleRequest{Grant: grant})
	}
	return rest.Empty(http.StatusNoContent, rest.Remap(err, http.StatusBadRequest, http.StatusForbidden))
}

// assignedRoles returns the roles that the path's user has on the path's target.
func assignedRoles(r *rest.Request) (roles []string, err error) {
	if err := checkIDs(r); err != nil {
		return nil, err
	}
	user, err := getAccount(r, r.Param("user"))
	for _, g := range user.GetRoles() {
		if g.GetProject() == r.Param("project") && (r.Param("domain") == "" || g.GetRole() == string(cairn.UserAdmin)) {
			roles = append(roles, g.GetRole())
		}
	}
	return roles, err
}

func listAssignedRoles(r *rest.Request) (rest.Response, error) {
	roles, err := assignedRoles(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []rest.Object
	for _, role := range roles {
		views = append(views, roleViewOf(r, role))
	}
	return respondList(r, "roles", views)
}

func checkRole(r *rest.Request) (rest.Response, error) {
	roles, err := assignedRoles(r)
	if err == nil && !slices.Contains(roles, r.Param("role")) {
		err = rest.NotFound("user %s: was not assigned the role %.60q there", r.Param("user"), r.Param("role"))
	}
	return rest.Empty(http.StatusNoContent, err)
}

func listOwnSystems(r *rest.Request) (rest.Response, error) {
	user, err := getAccount(r, r.Caller.User)
	if err != nil {
		return rest.Response{}, err
	}
	if !isAdmin(user) && !slices.ContainsFunc(user.GetRoles(), func(g *pb.Grant) bool { return g.GetProject() == "" }) {
		return respondList[rest.Object](r, "system", nil)
	}
	return respondList(r, "system", []rest.Object{{"all": true}})
}

type assignmentView struct {
	Role  reference   `json:"role"`
	User  reference   `json:"user"`
	Scope rest.Object `json:"scope"`
	Links rest.Object `json:"links"`
}

func listAssignments(r *rest.Request) (rest.Response, error) {
	users, err := allAccounts(r)
	if err != nil {
		return rest.Response{}, err
	}
	projects, err := allProjects(r)
	if err != nil {
		return rest.Response{}, err
	}
	names := map[string]string{}
	for _, p := range projects {
		names[p.GetName()] = p.GetDisplayName()
	}
	var views []assignmentView
	for _, user := range users {
		for _, g := range selectAssignments(r, user) {
			views = append(views, assignmentViewOf(r, g, user.GetDisplayName(), names[g.GetProject()]))
		}
	}
	return respondList(r, "role_assignments", views)
}

// selectAssignments returns the user's assignments that the query selects.
func selectAssignments(r *rest.Request, user *pb.Account) (selected []*pb.Grant) {
	q := r.Query
	if !matches(r, "user.id", user.GetName()) || !matches(r, "scope.domain.id", domainID) || q.Has("group.id") || q.Has("scope.OS-INHERIT:inherited_to") {
		return nil
	}
	for _, g := range user.GetRoles() {
		roles := []reference{{ID: g.GetRole()}}
		if flag(r, "effective") {
			roles = impliedRoles(cairn.UserRole(g.GetRole()))
		}
		for _, role := range roles {
			isSame := func(other *pb.Grant) bool { return other.GetProject() == g.GetProject() && other.GetRole() == role.ID }
			switch {
			case !matches(r, "role.id", role.ID), !matches(r, "scope.project.id", g.GetProject()), slices.ContainsFunc(selected, isSame):
			case q.Has("scope.system") && g.GetProject() != "":
			case q.Has("scope.domain.id") && (g.GetProject() != "" || g.GetRole() != string(cairn.UserAdmin)):
			default:
				selected = append(selected, &pb.Grant{User: g.GetUser(), Project: g.GetProject(), Role: role.ID})
			}
		}
	}
	return selected
}

func assignmentViewOf(r *rest.Request, g *pb.Grant, userName, projectName string) assignmentView {
	ref := func(id, name string, domain *reference) reference {
		if flag(r, "include_names") {
			return reference{id, name, domain}
		}
		return reference{ID: id}
	}
	scope, target := rest.Object{"system": rest.Object{"all": true}}, "system"
	if g.GetProject() != "" {
		scope, target = rest.Object{"project": ref(g.GetProject(), projectName, defaultDomain())}, "projects/"+g.GetProject()
	} else if r.Query.Has("scope.domain.id") {
		scope, target = rest.Object{"domain": ref(domainID, domainName, nil)}, "domains/"+domainID
	}
	return assignmentView{
		Role: ref(g.GetRole(), g.GetRole(), nil), User: ref(g.GetUser(), userName, defaultDomain()), Scope: scope,
		Links: rest.Object{"assignment": linksTo(r, target, "users", g.GetUser(), "roles", g.GetRole()).Self},
	}
}
