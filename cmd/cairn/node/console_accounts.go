package node

import (
	"context"
	"math"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/rpc/server"
)

// consoleAccounts implements console.Accounts with the checks that all front ends of the API share.
type consoleAccounts struct{ api *server.Server }

// CheckPassword implements console.Accounts.
func (a consoleAccounts) CheckPassword(ctx context.Context, user, password, address string) (console.Person, error) {
	_, session, err := a.api.Login(ctx, server.Credentials{
		Method: server.WithPassword, User: server.Named{Name: user}, Secret: password,
		Scope: server.Unscoped, FrontEnd: cairn.ViaConsole, Address: address,
	})
	p := session.Principal
	return console.Person{User: p.User, Password: console.PasswordLogin{ID: p.Session.IDs, Generation: p.Session.Generation}}, err
}

// CheckToken implements console.Accounts.
func (a consoleAccounts) CheckToken(ctx context.Context, secret, address string) (console.Person, error) {
	p, err := a.api.Authenticate(ctx, secret, cairn.ViaConsole, address, "login")
	return console.Person{User: p.User, Token: p.Token}, err
}

// Roles implements console.Accounts.
func (a consoleAccounts) Roles(ctx context.Context, who console.Person) (console.Roles, error) {
	roles, err := a.api.VerifyPrincipal(ctx, consolePrincipal(who, ""))
	return console.Roles(roles), err
}

// consolePrincipal returns the principal of a console session's API calls.
func consolePrincipal(who console.Person, address string) server.Principal {
	p := server.Principal{
		User: who.User, Serial: who.Serial, Token: who.Token, External: (*server.Roles)(who.External),
		FrontEnd: cairn.ViaConsole, Address: address,
	}
	if who.Password.ID != "" {
		// The console enforces the session's lifetime, as it does for the other credentials.
		p.Session = server.SessionRef{IDs: who.Password.ID, Generation: who.Password.Generation, ExpiresAt: math.MaxInt64}
	}
	return p
}
