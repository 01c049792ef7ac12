package client

import pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"

// Tokens is the client of TokenService.
func (c *Client) Tokens() pb.TokenServiceClient { return pb.NewTokenServiceClient(c.conn) }

// Roles is the client of RoleService.
func (c *Client) Roles() pb.RoleServiceClient { return pb.NewRoleServiceClient(c.conn) }
