apiVersion: v2
name: seshat
description: A distributed, Redis-compatible key-value store that loses no acknowledged write
type: application
version: 1.2.0
appVersion: 1.2.0
kubeVersion: ">= 1.26.0-0"
