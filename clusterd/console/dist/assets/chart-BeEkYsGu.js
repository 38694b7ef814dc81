const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-C-g8zCns.js","assets/index-DeGxJcYd.js","assets/index-CL6s3OXZ.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-DeGxJcYd.js";const t=_(()=>o(()=>import("./plot-C-g8zCns.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
