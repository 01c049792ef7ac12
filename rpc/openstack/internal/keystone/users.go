package keystone

import (
	"cmp"
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

func (id *Identity) userRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /users", Admin: true, Handle: listUsers},
		{Pattern: "POST /users", Admin: true, Handle: createUser},
		{Pattern: "GET /users/{user}", Handle: showUser},
		{Pattern: "PATCH /users/{user}", Admin: true, Handle: updateUser},
		{Pattern: "DELETE /users/{user}", Admin: true, Handle: deleteUser},
		{Pattern: "GET /users/{user}/groups", Handle: listGroupsOfUser},
		{Pattern: "POST /users/{user}/password", Anonymous: true, Handle: id.changePassword},
	}
}

type userView struct {
	ID                string      `json:"id"`
	Name              string      `json:"name"`
	DomainID          string      `json:"domain_id"`
	Enabled           bool        `json:"enabled"`
	Description       string      `json:"description,omitempty"`
	Email             string      `json:"email,omitempty"`
	DefaultProjectID  string      `json:"default_project_id,omitempty"`
	PasswordExpiresAt rest.Time   `json:"password_expires_at"`
	Options           rest.Object `json:"options"`
	Links             links       `json:"links"`
}

func userViewOf(r *rest.Request, u *pb.Account) userView {
	return userView{
		ID: u.GetName(), Name: u.GetDisplayName(), DomainID: domainID, Enabled: !u.GetDisabled(), Description: u.GetDescription(),
		Email: u.GetEmail(), DefaultProjectID: u.GetDefaultProject(), Links: linksTo(r, "users", u.GetName()),
	}
}

// checkIDs reports a user or project in the path as not found if nothing can have its ID. Cairn's
// API would reject the ID as invalid, or read "*" as all users.
func checkIDs(r *rest.Request) error {
	for _, kind := range []string{"user", "project"} {
		if id := r.Param(kind); id != "" && cairn.CheckName(kind, id) != nil {
			return rest.NotFound("%s %.60q: not found", kind, id)
		}
	}
	return checkDomain(r.Param("domain"))
}

func getAccount(r *rest.Request, user string) (*pb.Account, error) {
	response, err := r.Accounts.GetAccount(r.Context(), &pb.GetAccountRequest{User: user})
	return response.GetUser(), err
}

func allAccounts(r *rest.Request) ([]*pb.Account, error) {
	return rest.AllPages(func(token string) (*pb.ListAccountsResponse, error) {
		return r.Accounts.ListAccounts(r.Context(), &pb.ListAccountsRequest{PageToken: token})
	}, (*pb.ListAccountsResponse).GetUsers)
}

func listUsers(r *rest.Request) (rest.Response, error) {
	users, err := allAccounts(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []userView
	for _, u := range users {
		if matchesEntity(r, u.GetDisplayName(), !u.GetDisabled()) {
			views = append(views, userViewOf(r, u))
		}
	}
	return respondList(r, "users", views)
}

func showUser(r *rest.Request) (rest.Response, error) {
	user, err := getAccount(r, r.Param("user"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("user", userViewOf(r, user))
}

func listGroupsOfUser(r *rest.Request) (rest.Response, error) {
	if _, err := getAccount(r, r.Param("user")); err != nil {
		return rest.Response{}, err
	}
	return respondList[rest.Object](r, "groups", nil)
}

type userRequest struct {
	Name           *string               `json:"name"`
	Password       rest.Optional[string] `json:"password"`
	Description    rest.Optional[string] `json:"description"`
	Email          rest.Optional[string] `json:"email"`
	DefaultProject rest.Optional[string] `json:"default_project_id"`
	Enabled        *bool                 `json:"enabled"`
	DomainID       string                `json:"domain_id"`
	Options        options               `json:"options"`
}

func decodeUser(r *rest.Request) (body userRequest, err error) {
	err = r.DecodeKey("user", &body)
	// Accept the options that exempt a user from rules that Cairn does not have.
	for _, name := range []string{"ignore_change_password_upon_first_use", "ignore_password_expiry", "ignore_lockout_failure_attempts", "ignore_user_inactivity"} {
		delete(body.Options, name)
	}
	return body, cmp.Or(checkIDs(r), err, checkDomain(body.DomainID), body.Options.check())
}

func createUser(r *rest.Request) (rest.Response, error) {
	body, err := decodeUser(r)
	if err != nil {
		return rest.Response{}, err
	}
	if body.Name == nil {
		return rest.Response{}, rest.BadRequest("user.name: is missing")
	}
	response, err := r.Accounts.CreateAccount(r.Context(), &pb.CreateAccountRequest{Password: body.Password.Value, User: &pb.Account{
		DisplayName: *body.Name, Description: body.Description.Value, Email: body.Email.Value,
		DefaultProject: body.DefaultProject.Value, Disabled: body.Enabled != nil && !*body.Enabled,
	}})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusCreated, "user", userViewOf(r, response.GetUser()))
}

func updateUser(r *rest.Request) (rest.Response, error) {
	body, err := decodeUser(r)
	if err != nil {
		return rest.Response{}, err
	}
	response, err := r.Accounts.UpdateAccount(r.Context(), &pb.UpdateAccountRequest{
		User: r.Param("user"), DisplayName: body.Name, Description: body.Description.Pointer(), Email: body.Email.Pointer(),
		DefaultProject: body.DefaultProject.Pointer(), Disabled: negated(body.Enabled), Password: body.Password.Pointer(),
	})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("user", userViewOf(r, response.GetUser()))
}

func deleteUser(r *rest.Request) (rest.Response, error) {
	err := checkIDs(r)
	if err == nil {
		_, err = r.Users.DeleteUser(r.Context(), &pb.DeleteUserRequest{Name: r.Param("user")})
	}
	return rest.Empty(http.StatusNoContent, rest.Remap(err, http.StatusBadRequest, http.StatusForbidden))
}

// changePassword needs no token: the original password authenticates the request.
func (id *Identity) changePassword(r *rest.Request) (rest.Response, error) {
	var body struct {
		Password string `json:"password"`
		Original string `json:"original_password"`
	}
	if err := r.DecodeKey("user", &body); err != nil {
		return rest.Response{}, err
	}
	if body.Password == "" || body.Original == "" {
		return rest.Response{}, rest.BadRequest("user: want a password and the original_password")
	}
	_, session, err := id.login(r, server.Credentials{User: server.Named{ID: r.Param("user")}, Secret: body.Original, Scope: server.Unscoped})
	if err == nil {
		accounts := pb.NewAccountServiceClient(id.API.Conn(session.Principal))
		_, err = accounts.SetPassword(r.Context(), &pb.SetPasswordRequest{Password: body.Password, OldPassword: body.Original})
	}
	return rest.Empty(http.StatusNoContent, err)
}
