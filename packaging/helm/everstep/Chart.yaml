apiVersion: v2
name: everstep
description: Durable execution with Temporal's gRPC API, without a database
type: application
version: 0.5.0
appVersion: 0.5.0
