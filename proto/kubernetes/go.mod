module kubernetes-schema

go 1.27.3
